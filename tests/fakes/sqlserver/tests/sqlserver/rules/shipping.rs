//! Tests of the simulator's backups, restores, log backup chains and log shipping.

use super::NOW;
use baton_sqlserver::control::in_process::InProcessSqlServerSimulator;
use baton_sqlserver::control::{LogShippingJobType, LogShippingSpec, SqlServerSimulationBuilder, run_job};
use baton_sqlserver::world::SimulationTimings;
use tempfile::TempDir;

fn setup_shipping(standby: bool) -> (TempDir, InProcessSqlServerSimulator) {
    setup_shipping_with(str::to_owned, standby)
}

/// Sets up a simulator with log shipping. The first argument converts a local file path to the form that SQL clients
/// use.
fn setup_shipping_with(
    to_client_path: impl Fn(&str) -> String,
    standby: bool,
) -> (TempDir, InProcessSqlServerSimulator) {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| to_client_path(&dir.path().join(name).to_string_lossy());
    let world = SqlServerSimulationBuilder::new()
        .options(SimulationTimings::quick())
        .instance("P", "127.0.0.1:11", "secret")
        .instance("L", "127.0.0.1:12", "secret")
        .shipping(LogShippingSpec {
            primary: "P".into(),
            secondary: "L".into(),
            database: "mgc".into(),
            share: path("share"),
            destination: path("copied"),
            standby,
        })
        .build(NOW);
    (dir, InProcessSqlServerSimulator::new(world))
}

/// Takes five log backups with one new row each and returns their paths.
fn take_five_log_backups(simulator: &mut InProcessSqlServerSimulator) -> Vec<String> {
    assert!(simulator.execute("P", "CREATE TABLE mgc.dbo.t (id int)").succeeded());
    for id in 1..=5 {
        assert!(simulator.execute("P", &format!("INSERT mgc.dbo.t VALUES ({id})")).succeeded());
        simulator.advance(1000);
        run_job(&mut simulator.world, "P", "mgc", LogShippingJobType::Backup).expect("the backup job runs");
    }
    simulator.execute("P", "SELECT m.physical_device_name FROM msdb.dbo.backupset b JOIN msdb.dbo.backupmediafamily m ON m.media_set_id = b.media_set_id WHERE b.type = 'L' ORDER BY b.first_lsn").lines()
}

#[test]
fn log_shipping_jobs_replicate_every_row() {
    let (_dir, mut simulator) = setup_shipping(false);
    take_five_log_backups(&mut simulator);
    assert_eq!(
        simulator.execute("L", "SELECT state_desc FROM sys.databases WHERE name = 'mgc'").lines(),
        ["RESTORING"]
    );
    assert!(simulator.execute("L", "EXEC msdb.dbo.sp_start_job @job_name = N'LSCopy_P_mgc'").succeeded());
    assert!(simulator.execute("L", "EXEC msdb.dbo.sp_start_job N'LSRestore_P_mgc'").succeeded());
    assert!(simulator.execute("L", "RESTORE DATABASE mgc WITH RECOVERY").succeeded());
    assert_eq!(simulator.execute("L", "SELECT id FROM mgc.dbo.t").lines(), ["1", "2", "3", "4", "5"]);
    assert_eq!(simulator.execute("L", "SELECT status FROM (SELECT session_status AS status FROM msdb.dbo.log_shipping_monitor_history_detail) x").lines(), ["2", "2"]);
}

#[test]
fn log_shipping_accepts_windows_paths_with_wine_drive_letter() {
    let written = |path: &str| format!("Z:{path}").replace('/', r"\");
    let (dir, mut simulator) = setup_shipping_with(written, false);
    let begin = written(&dir.path().join("share/mgc_").to_string_lossy());
    let files = take_five_log_backups(&mut simulator);
    assert!(files.len() == 5 && files.iter().all(|file| file.starts_with(&begin)), "{files:?}");
    for job in [LogShippingJobType::Copy, LogShippingJobType::Restore] {
        run_job(&mut simulator.world, "L", "mgc", job).expect("the job runs");
    }
    assert!(simulator.execute("L", "RESTORE DATABASE mgc WITH RECOVERY").succeeded());
    assert_eq!(simulator.execute("L", "SELECT id FROM mgc.dbo.t").lines(), ["1", "2", "3", "4", "5"]);
}

#[test]
fn log_backups_restore_only_in_lsn_order() {
    let (dir, mut simulator) = setup_shipping(false);
    let files = take_five_log_backups(&mut simulator);
    assert_eq!(files.len(), 5);
    let restore = |file: &str| format!("RESTORE LOG [mgc] FROM DISK = N'{file}' WITH NORECOVERY");
    assert_eq!(simulator.execute("L", &restore(&files[1])).errors(), [4305, 3013]);
    assert!(simulator.execute("L", &restore(&files[0])).succeeded());
    assert_eq!(simulator.execute("L", &restore(&files[0])).errors(), [4326, 3013]);
    assert_eq!(simulator.execute("L", &restore("/nowhere/x.trn")).errors(), [3201, 3013]);
    let half = dir.path().join("half.trn");
    let whole = std::fs::read(&files[1]).expect("the backup is there");
    std::fs::write(&half, &whole[..whole.len() / 2]).expect("half a backup");
    assert_eq!(simulator.execute("L", &restore(&half.to_string_lossy())).errors(), [3241, 3013]);
    for file in &files[1..] {
        let outcome = simulator.execute("L", &restore(file));
        assert!(outcome.succeeded());
        assert!(outcome.messages().iter().any(|message| message.number == 3014 && message.class == 0));
    }
    let applied = "SELECT COUNT(*) FROM msdb.dbo.restorehistory r JOIN msdb.dbo.backupset b ON b.backup_set_id = r.backup_set_id WHERE r.destination_database_name = 'mgc' AND r.restore_type = 'L'";
    assert_eq!(simulator.execute("L", applied).lines(), ["5"]);
    let first = simulator.execute("L", &format!("RESTORE HEADERONLY FROM DISK = N'{}'", files[2])).lines();
    let second = simulator.execute("L", &format!("RESTORE HEADERONLY FROM DISK = N'{}'", files[3])).lines();
    let field = |line: &[String], at: usize| line[0].split(' ').nth(at).map(str::to_owned);
    assert_eq!(field(&first, 15), field(&second, 14), "{first:?} {second:?}");
}

#[test]
fn restore_with_recovery_prevents_further_log_restores() {
    let (_dir, mut simulator) = setup_shipping(false);
    let files = take_five_log_backups(&mut simulator);
    let single = "ALTER DATABASE [mgc] SET SINGLE_USER WITH ROLLBACK IMMEDIATE";
    assert_eq!(simulator.execute("L", single).errors(), [5052, 5069]);
    assert_eq!(simulator.execute("L", "USE mgc").errors(), [927]);
    assert!(simulator.execute("L", "RESTORE DATABASE [mgc] WITH RECOVERY").succeeded());
    assert_eq!(simulator.execute("L", "RESTORE DATABASE [mgc] WITH RECOVERY").errors(), [3153, 3013]);
    let log = format!("RESTORE LOG [mgc] FROM DISK = N'{}' WITH NORECOVERY", files[0]);
    assert_eq!(simulator.execute("L", &log).errors(), [3117, 3013]);
    assert!(simulator.execute("L", "EXEC sp_delete_log_shipping_secondary_database mgc").succeeded());
    assert_eq!(
        simulator
            .execute("L", "EXEC master.dbo.sp_delete_log_shipping_secondary_database @secondary_database = N'mgc'")
            .errors(),
        [32014]
    );
    assert_eq!(simulator.execute("L", "SELECT * FROM msdb.dbo.log_shipping_secondary").rows().len(), 0);
    assert_eq!(simulator.execute("L", "SELECT * FROM msdb.dbo.sysjobs").rows().len(), 0);
}

#[test]
fn log_restore_fails_while_standby_database_has_readers() {
    let (dir, mut simulator) = setup_shipping(true);
    let files = take_five_log_backups(&mut simulator);
    let undo = dir.path().join("undo.tuf");
    let restore = |file: &str| format!("RESTORE LOG mgc FROM DISK = N'{file}' WITH STANDBY = N'{}'", undo.display());
    assert!(simulator.execute("L", &restore(&files[0])).succeeded());
    let reader = simulator.log_in("L");
    assert!(simulator.run("L", reader, "USE mgc").succeeded());
    assert_eq!(simulator.run("L", reader, "SELECT id FROM t").lines(), ["1"]);
    assert_eq!(simulator.run("L", reader, "INSERT t VALUES (9)").errors(), [3906]);
    assert_eq!(simulator.run("L", reader, &restore(&files[1])).errors(), [3102, 3013]);
    assert_eq!(simulator.execute("L", &restore(&files[1])).errors(), [3101, 3013]);
    assert_eq!(simulator.execute("L", &format!("KILL {reader}")).errors(), [0; 0]);
    assert!(simulator.run("L", reader, "SELECT 1").unfinished);
    assert!(simulator.execute("L", &restore(&files[1])).succeeded());
    assert_eq!(
        simulator
            .execute("L", "SELECT is_in_standby, state, is_read_only FROM sys.databases WHERE name = N'MGC'")
            .lines(),
        ["1 0 1"]
    );
    assert_eq!(simulator.execute("L", "ALTER DATABASE mgc SET READ_WRITE").errors(), [5063, 5069]);
}

#[test]
fn primary_stays_in_restoring_state_after_tail_log_backup() {
    let (dir, mut simulator) = setup_shipping(false);
    assert!(simulator.execute("P", "CREATE TABLE mgc.dbo.t (id int); INSERT mgc.dbo.t VALUES (1)").succeeded());
    let tail = dir.path().join("tail.trn").display().to_string();
    assert!(simulator.execute("P", &format!("BACKUP LOG mgc TO DISK = N'{tail}' WITH NORECOVERY")).succeeded());
    assert_eq!(simulator.execute("P", "USE mgc").errors(), [927]);
    assert!(simulator.execute("L", &format!("RESTORE LOG mgc FROM DISK = N'{tail}' WITH RECOVERY")).succeeded());
    assert_eq!(simulator.execute("L", "SELECT id FROM mgc.dbo.t").lines(), ["1"]);
    assert!(simulator.execute("L", "INSERT mgc.dbo.t VALUES (2)").succeeded());
    let full = dir.path().join("full.bak").display().to_string();
    assert!(simulator.execute("L", &format!("BACKUP DATABASE mgc TO DISK = N'{full}'")).succeeded());
    assert!(
        simulator
            .execute("P", &format!("RESTORE DATABASE mgc FROM DISK = N'{full}' WITH REPLACE, RECOVERY"))
            .succeeded()
    );
    assert_eq!(simulator.execute("P", "SELECT id FROM mgc.dbo.t").lines(), ["1", "2"]);
    // A log backup of the `model` database must fail with error 4208, followed by 3013.
    assert_eq!(simulator.execute("P", "BACKUP LOG model TO DISK = N'/tmp/never.trn'").errors(), [4208, 3013]);
}

/// The failback runbook for Persistent Chat, a SQL Server application, restores a full backup and then a final log
/// backup. Any other log backup taken between those two would break the backup chain. The runbook must detect such a
/// backup before it locks users out.
#[test]
fn failback_runbook_detects_log_backup_taken_after_full_backup() {
    let (dir, mut simulator) = setup_shipping(false);
    take_five_log_backups(&mut simulator);
    let path = |name: &str| dir.path().join(name).display().to_string();
    let full = path("full.bak");
    let runbook = include_str!("../../../../../../deploy/products/persistent-chat/1/failback.yaml");
    let mut queries = runbook.lines().filter_map(|line| line.trim_start().strip_prefix("sql: "));
    let query = queries.find(|sql| sql.contains("later.last_lsn > whole.last_lsn")).expect("the runbook has the query");
    let query = query.replace("@P1", "N'mgc'").replace("@P2", &format!("N'{full}'"));
    assert!(simulator.execute("P", &format!("BACKUP DATABASE mgc TO DISK = N'{full}'")).succeeded());
    assert_eq!(simulator.execute("P", &query).rows().len(), 0, "earlier log backups are ignored");
    assert!(simulator.execute("P", "INSERT mgc.dbo.t VALUES (6)").succeeded());
    let copy = format!("BACKUP LOG mgc TO DISK = N'{}' WITH COPY_ONLY", path("copy.trn"));
    assert!(simulator.execute("P", &copy).succeeded());
    assert_eq!(simulator.execute("P", &query).rows().len(), 0, "a COPY_ONLY backup does not truncate the log");
    assert!(simulator.execute("P", &format!("BACKUP LOG mgc TO DISK = N'{}'", path("nightly.trn"))).succeeded());
    assert_eq!(simulator.execute("P", &query).rows().len(), 1);
}
