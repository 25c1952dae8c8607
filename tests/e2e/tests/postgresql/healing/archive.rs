//! The WAL archive has every acknowledged commit after moves and lost hosts, although archivers lag and fail.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::Command,
    time::Instant,
};

use anyhow::{Result, ensure};
use baton_lab::postgresql::{NAME, servers};
use baton_system_tests::seed;
use baton_test_kit::poll::poll_until;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tempfile::TempDir;

use super::{
    clients::check_no_loss,
    fixture::{HealingGroup, HealingOptions, MEMBERS, RECOVERY_TIMEOUT, SERVERS, with_group},
    rebuilds::empty_data_directory,
};

/// These files next to a data directory make its server's archiver fail without a message, or lag.
const FAULTS: [&str; 2] = ["archiver-fails", "archiver-lags"];
const NO_COOLDOWN: &str = "automatic: { cooldown: 1s, grace: 3s, repairs: { rejoin: { rate_limit: none } } }";

#[derive(Clone, Copy)]
pub(super) enum Tool {
    /// `test ! -f && cp`, without a `restore_command`.
    Copy,
    PgBackRest,
}

pub(super) struct Archive {
    tool: Tool,
    pub(super) directory: TempDir,
}

fn run_as_postgres(script: &str) -> Result<()> {
    let output =
        Command::new("runuser").args(["-u", "postgres", "--", "sh", "-ec", script]).current_dir("/").output()?;
    ensure!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
    Ok(())
}

impl Archive {
    pub(super) fn new(tool: Tool) -> Result<Self> {
        let directory = tempfile::Builder::new().permissions(fs::Permissions::from_mode(0o755)).tempdir()?;
        let root = directory.path().display();
        let configuration = format!(
            "[global]\nrepo1-path={root}/repo\nlock-path={root}/lock\nlog-level-file=off\ncompress-type=lz4\nstart-fast=y\n"
        );
        fs::write(directory.path().join("pgbackrest.conf"), configuration)?;
        File::create(directory.path().join("copying"))?;
        servers::chown_to_postgres(directory.path())?;
        Ok(Self { tool, directory })
    }

    pub(super) fn pgbackrest(&self) -> String {
        format!("/usr/bin/pgbackrest --config={}/pgbackrest.conf --stanza=orders", self.directory.path().display())
    }

    fn restore_command(&self) -> String {
        match self.tool {
            Tool::Copy => format!("cp {}/%f %p", self.directory.path().display()),
            Tool::PgBackRest => format!("{} --pg1-path=$PWD archive-get %f %p", self.pgbackrest()),
        }
    }

    pub(super) fn options(&self) -> HealingOptions {
        let ([fails, lags], root) = (FAULTS, self.directory.path().display());
        let (command, restore) = match self.tool {
            Tool::Copy => (format!("test ! -f {root}/%f && flock -s {root}/copying cp %p {root}/%f"), String::new()),
            Tool::PgBackRest => {
                (format!("{} --pg1-path=$PWD archive-push %p", self.pgbackrest()), self.restore_command())
            }
        };
        let server_settings = format!(
            "archive_mode = on\nrestore_command = '{restore}'\n\
             archive_command = 'test ! -e ../{lags} || sleep 2; test ! -e ../{fails} && {command}'"
        );
        HealingOptions { server_settings, ..HealingOptions::with_overrides(NO_COOLDOWN) }
    }

    pub(super) fn take_backup(&self, group: &HealingGroup) -> Result<()> {
        let (primary, root) = (&group.servers[0], self.directory.path().display());
        let (data, socket) = (primary.data(), primary.home.display());
        let pgbackrest = format!("{} --pg1-path={} --pg1-socket-path={socket}", self.pgbackrest(), data.display());
        run_as_postgres(&match self.tool {
            Tool::Copy => format!("pg_basebackup -h {} -c fast -X none -D {root}/restored", primary.address),
            Tool::PgBackRest => format!("{pgbackrest} stanza-create; {pgbackrest} backup"),
        })
    }

    /// Cuts the power between two copies, because `cp` would leave a partial file that nothing can replace.
    fn power_off(&self, group: &mut HealingGroup, host: usize) -> Result<()> {
        let lock = File::open(self.directory.path().join("copying"))?;
        lock.lock()?;
        group.power_off(host)
    }

    /// Restores the backup and all archived WAL, and compares the result with the clients' record.
    fn check_restore(&self, group: &HealingGroup, primary: usize) -> Result<()> {
        let acknowledged = group.clients.acknowledgements();
        switch_wal(group, primary)?;
        poll_until(RECOVERY_TIMEOUT * 2, "an idle archiver", || {
            let queued = "SELECT string_agg(name, ' ') FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'";
            let queued = group.query(primary, queued)?;
            ensure!(queued.is_empty(), "{queued}");
            Ok(())
        })?;
        let restored = self.directory.path().join("restored");
        let target = restored.display();
        if let Tool::PgBackRest = self.tool {
            run_as_postgres(&format!("{} --pg1-path={target} restore", self.pgbackrest()))?;
        }
        run_as_postgres(&format!(
            "touch {target}/recovery.signal; echo \"COPY commits TO '{target}/commits'\" | \
             /usr/lib/postgresql/15/bin/postgres --single -D {target} -c archive_mode=off -c synchronous_standby_names= \
             -c 'restore_command={}' postgres",
            self.restore_command()
        ))?;
        let rows = fs::read_to_string(restored.join("commits"))?;
        println!("the restore has {} commits", rows.lines().count());
        check_no_loss(&acknowledged, &rows.lines().map(str::parse).collect::<Result<BTreeSet<i64>, _>>()?)
    }
}

/// Completes a segment that contains acknowledged commits.
pub(super) fn switch_wal(group: &HealingGroup, primary: usize) -> Result<()> {
    group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?;
    group.sql(primary, "SELECT pg_switch_wal()")
}

fn set_fault(home: &Path, fault: Option<&str>) -> Result<()> {
    for file in FAULTS.map(|file| home.join(file)).iter().filter(|file| file.exists()) {
        fs::remove_file(file)?;
    }
    Ok(fault.map_or(Ok(()), |fault| fs::write(home.join(fault), ""))?)
}

mod long {
    use super::*;

    const DEFAULT_MOVES: usize = 5;

    fn check_random_moves(tool: Tool) {
        let (archive, seed) = (Archive::new(tool).expect("an archive"), seed::seed());
        let moves = std::env::var("BATON_MOVES").map_or(DEFAULT_MOVES, |text| text.parse().expect("a number"));
        println!("BATON_SEED={seed} BATON_MOVES={moves}");
        let mut rng = StdRng::seed_from_u64(seed);
        with_group(&archive.options(), |group| {
            archive.take_backup(group)?;
            let mut primary = 0;
            for round in 0..moves {
                // A standby's fault takes effect if it is promoted.
                let faults = [(); SERVERS].map(|()| FAULTS.get(rng.random_range(0..4)).copied());
                group.servers.iter().zip(faults).try_for_each(|(server, fault)| set_fault(&server.home, fault))?;
                (0..rng.random_range(1..=3)).try_for_each(|_| switch_wal(group, primary))?;
                let (is_lost, to) =
                    (rng.random_ratio(1, 2), MEMBERS[(primary + rng.random_range(1..SERVERS)) % SERVERS]);
                println!("round {round}: primary {primary}, lost: {is_lost}, {faults:?}");
                match is_lost {
                    true => archive.power_off(group, primary)?,
                    false => poll_until(RECOVERY_TIMEOUT, "switchover", || {
                        group.run("switchover", &["--to", to, "--detach"])
                    })?,
                }
                poll_until(RECOVERY_TIMEOUT, "a new primary", || {
                    ensure!(group.clients.current_writer().is_some_and(|writer| writer != primary));
                    Ok(())
                })?;
                group.end_faults()?;
                // Sometimes the next move finds the archive still incomplete.
                if rng.random_ratio(3, 4) {
                    group.servers.iter().try_for_each(|server| set_fault(&server.home, None))?;
                }
                primary = poll_until(RECOVERY_TIMEOUT * 2, "a protected group", || {
                    let (primary, status) = (group.check_servers()?, group.status()?);
                    ensure!(status["automatic"]["limited"].is_null() && status["replication"]["changing"] == false);
                    Ok(primary)
                })?;
            }
            group.servers.iter().try_for_each(|server| set_fault(&server.home, None))?;
            switch_wal(group, primary)?;
            group.wait_for_clean_status()?;
            archive.check_restore(group, primary)
        });
    }

    #[test]
    fn plain_archive_is_complete_after_random_moves() {
        check_random_moves(Tool::Copy);
    }

    #[test]
    fn pgbackrest_archive_is_complete_after_random_moves() {
        check_random_moves(Tool::PgBackRest);
    }

    #[test]
    fn archive_is_completed_when_it_returns_after_a_failover() {
        let archive = Archive::new(Tool::Copy).expect("an archive");
        with_group(&archive.options(), |group| {
            archive.take_backup(group)?;
            group.servers.iter().try_for_each(|server| set_fault(&server.home, Some(FAULTS[0])))?;
            (0..3).try_for_each(|_| switch_wal(group, 0))?;
            group.wait_for_output("status", "orders/archive")?;
            archive.power_off(group, 0)?;
            let primary = group.wait_for_writer()?;
            group.wait_for_output("status", "left steps undone")?;

            set_fault(&group.servers[primary].home, None)?;
            poll_until(RECOVERY_TIMEOUT * 2, "the catch-up", || {
                ensure!(group.status()?["owed"].is_null());
                Ok(())
            })?;
            archive.check_restore(group, primary)
        });
    }

    #[test]
    fn empty_member_is_restored_from_pgbackrest() {
        let archive = Archive::new(Tool::PgBackRest).expect("an archive");
        with_group(&archive.options(), |group| {
            archive.take_backup(group)?;
            let command = archive.pgbackrest().replace(' ', ", ");
            let data = group.servers[2].data();
            let restore = format!("[{command}, --pg1-path={}, --type=standby, --delta, restore]", data.display());
            group.reconfigure(&format!("hosts: {{ pg3: {{ vars: {{ local_restore: {restore} }} }} }}"))?;
            empty_data_directory(group, 2)?;
            let started = Instant::now();
            group.run("rejoin", &["-i", "member=a3", &format!("--accept-data-loss={NAME}")])?;
            group.wait_until_healthy()?;
            println!("write outage {:.2?}", group.clients.longest_outage(started));
            ensure!(group.query(2, "current_setting('restore_command')")?.contains("archive-get"));
            group.run("switchover", &["--to", "a3"])?;
            group.wait_until_healthy().map(drop)
        });
    }

    mod release {
        use super::*;

        #[test]
        fn archive_is_complete_although_old_primary_never_returns() {
            let archive = Archive::new(Tool::Copy).expect("an archive");
            with_group(&archive.options(), |group| {
                archive.take_backup(group)?;
                set_fault(&group.servers[0].home, Some(FAULTS[0]))?;
                (0..3).try_for_each(|_| switch_wal(group, 0))?;
                archive.power_off(group, 0)?;
                let primary = group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?;
                poll_until(RECOVERY_TIMEOUT, "the end of the failover", || {
                    ensure!(group.status()?["open_run"].is_null());
                    Ok(())
                })?;
                archive.check_restore(group, primary)
            });
        }
    }
}
