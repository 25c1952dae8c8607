//! A rehearsal tests a copy of a standby or a backup, and production does not notice it.

use std::{
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Instant,
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::{
    NAME,
    rehearsal::{RehearsalPhase, SLOW_RESTORE_COMMAND, format_settings},
    servers,
};
use baton_model::time::TimeSpan;
use baton_system_tests::code_blocks::read_code_blocks;
use baton_test_kit::poll::poll_until;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::{
    archive::{Archive, Tool, switch_wal},
    fixture::{DiskLayout, HOSTS, HealingGroup, HealingOptions, MEMBERS, RECOVERY_TIMEOUT, with_group},
};

const HOW_TO: &str = "how-to/rehearsal.md";
const SITES: [&str; 3] = ["east", "east", "west"];

/// On the third host's disk, if it has one.
fn directory(group: &HealingGroup) -> PathBuf {
    group.servers[2].home.join("copies")
}

fn configure(group: &HealingGroup, settings: &str) -> Result<()> {
    fs::create_dir_all(directory(group))?;
    group.group_file.add_product("rehearsal@1")?;
    group.reconfigure(&format_settings(&directory(group), settings))
}

/// Runs `baton rehearse`, and returns the group's entry.
fn rehearse(group: &HealingGroup, passes: bool) -> Result<Value> {
    let output = group.cluster.baton(&["rehearse", NAME, "-o", "json"])?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    let report = serde_json::from_slice::<Value>(&output.stdout).with_context(|| stderr.into_owned())?[0].take();
    ensure!(report["passed"] == passes && output.status.success() == passes, "{report:#}");
    Ok(report)
}

fn expect_failure(group: &HealingGroup, text: &str) -> Result<Value> {
    let report = rehearse(group, false)?;
    ensure!(report["rehearsal"]["failure"].as_str().is_some_and(|failure| failure.contains(text)), "{report:#}");
    Ok(report)
}

/// Waits until no process works in a copy, and no copy is left.
fn wait_until_discarded(group: &HealingGroup) -> Result<()> {
    poll_until(RECOVERY_TIMEOUT, "deletion of the copy", || {
        check_no_process(group)?;
        let left = Vec::from_iter(fs::read_dir(directory(group))?.flatten().map(|entry| entry.file_name()));
        ensure!(left.iter().all(|name| name == "keep"), "{left:?}");
        Ok(())
    })
}

/// Every process of a sandbox has the copy among its mounts.
fn check_no_process(group: &HealingGroup) -> Result<()> {
    let copy = format!("{}/baton-copy-", directory(group).display());
    for process in fs::read_dir("/proc")?.flatten() {
        let mounts = fs::read_to_string(process.path().join("mountinfo")).unwrap_or_default();
        ensure!(!mounts.contains(&copy), "{:?}", fs::read_to_string(process.path().join("cmdline")));
    }
    Ok(())
}

fn add_tablespace(group: &HealingGroup) -> Result<()> {
    let location = group.local_directory();
    group.sql(0, &format!("CREATE TABLESPACE space LOCATION '{}'", location.display()))?;
    group.sql(0, "CREATE TABLE spaced TABLESPACE space AS SELECT generate_series(1, 1000) AS n")?;
    replay_checkpoint(group)
}

fn replay_checkpoint(group: &HealingGroup) -> Result<()> {
    group.sql(0, "CHECKPOINT")?;
    let position = group.query(0, "pg_current_wal_lsn()")?;
    wait_for_value(group, 2, &format!("pg_last_wal_replay_lsn() >= '{position}'"), "true")
}

fn wait_for_value(group: &HealingGroup, host: usize, query: &str, expected: &str) -> Result<()> {
    poll_until(RECOVERY_TIMEOUT, query, || {
        let value = group.query(host, query)?;
        ensure!(value == expected, "{value}");
        Ok(())
    })
}

/// Runs SQL in another database than `postgres`.
fn psql(group: &HealingGroup, host: usize, database: &str, sql: &str) -> Result<String> {
    let output = group.servers[host]
        .postgres("psql", &["-XAtq", "-h", &group.servers[host].address, "-d", database, "-c", sql])?;
    Ok(output.trim().to_owned())
}

fn check_production_is_untouched(version: u32) {
    let archive = Archive::new(Tool::Copy).expect("an archive");
    let mut options = HealingOptions { version, sites: SITES.into(), ..archive.options() };
    options.server_settings += "\nwal_level = logical";
    with_group(&options, |group| {
        // A copy of the subscriber could take over the slot, and consume changes that production then never gets.
        let primary = group.servers[0].address.clone();
        group.sql(0, "CREATE DATABASE shop")?;
        group.sql(0, "CREATE PUBLICATION commits FOR TABLE commits")?;
        group.sql(0, "SELECT pg_create_logical_replication_slot('shop', 'pgoutput')")?;
        psql(
            group,
            0,
            "shop",
            "CREATE TABLE commits (id bigint PRIMARY KEY); CREATE TABLE orders AS SELECT now() AS at",
        )?;
        let connection = format!("CONNECTION 'host={primary} dbname=postgres user=postgres'");
        psql(
            group,
            0,
            "shop",
            &format!("CREATE SUBSCRIPTION shop {connection} PUBLICATION commits WITH (create_slot = false)"),
        )?;
        poll_until(RECOVERY_TIMEOUT, "the subscription's first copy", || {
            ensure!(psql(group, 0, "shop", "SELECT srsubstate FROM pg_subscription_rel")? == "r");
            Ok(())
        })?;
        add_tablespace(group)?;

        let (standby, outside) = (group.servers[2].home.display(), group.servers[2].data().join("written"));
        let cannot = |name: &str, script: String| {
            format!("{{ name: {name}, argv: [/bin/sh, -c, {:?}] }}", format!("! {script}"))
        };
        let psql_path = options.bin_dir().join("psql").display().to_string();
        let checks = [
            "{ name: Recent orders, database: shop, sql: \"SELECT max(at) > now() - interval '1h' FROM orders\" }"
                .to_owned(),
            "{ name: Tablespace, sql: 'UPDATE spaced SET n = 0; SELECT count(*) = 1000 FROM spaced' }".to_owned(),
            "{ name: Over TCP, sql: SELECT true, user: nobody, environment: { PGHOST: 127.0.0.1, PGUSER: postgres } }"
                .to_owned(),
            cannot("No primary", format!("{psql_path} -h {primary} -c 'TRUNCATE commits'")),
            cannot("No standby", format!("{psql_path} -h {standby} -c SELECT")),
            cannot("No file", format!("touch {}", outside.display())),
        ];
        configure(group, &format!("read_tables: true, checks: [{}]", checks.join(", ")))?;
        group.reconfigure("objective: { served_by: writes, lose_at_most: 1m }")?;
        let state = "SELECT current_setting('synchronous_standby_names') || string_agg(application_name || pid || sync_state, ' ' \
                     ORDER BY pid) FROM pg_stat_replication WHERE state <> 'startup'";
        let (before, first) = (group.query(0, state)?, group.clients.acknowledgements().len());
        let runs = group.cluster.json(&["runs", NAME])?.as_array().map_or(0, Vec::len);

        let report = rehearse(group, true)?;
        let result = &report["rehearsal"]["result"];
        ensure!(report["member"] == "a3" && result["checks"].as_array().map(Vec::len) == Some(10), "{report:#}");
        ensure!(["copy_time", "recovery_time", "data_age"].iter().all(|key| !result[key].is_null()), "{report:#}");
        wait_until_discarded(group)?;
        ensure!(group.query(0, state)? == before, "the senders or the synchronous set changed");
        ensure!(group.cluster.json(&["runs", NAME])?.as_array().map_or(0, Vec::len) == runs + 1, "a repair has run");
        ensure!(group.query(2, "SELECT min(n) FROM spaced")? == "1" && !outside.exists(), "the standby was changed");
        ensure!(group.clients.acknowledgements()[first..].iter().all(|commit| commit.host == 0));
        ensure!(
            !fs::read_to_string(group.servers[0].home.join("log"))?.contains("INSERT INTO commits"),
            "a write failed"
        );
        let archived = Vec::from_iter(fs::read_dir(archive.directory.path())?.flatten().map(|file| file.file_name()));
        ensure!(archived.iter().all(|name| !name.to_string_lossy().contains("00000002.history")), "{archived:?}");
        let last = group.query(0, "SELECT max(id) FROM commits")?;
        let count = format!("SELECT count(*) FROM commits WHERE id <= {last}");
        poll_until(RECOVERY_TIMEOUT, "the subscriber", || {
            ensure!(psql(group, 0, "shop", &count)? == group.query(0, &count)?);
            Ok(())
        })?;
        group.check_commits(0)?;
        group.wait_for_clean_status()?;

        let evidence = String::from_utf8(group.cluster.baton(&["report", "--evidence"])?.stdout)?;
        let expected = ["Site west", "passed on a3", "meets the RPO of 1m", "Recent orders", "a promotion of a2"];
        ensure!(
            expected.iter().all(|text| evidence.contains(text)) && !evidence.contains("a promotion of a3"),
            "{evidence}"
        );
        Ok(())
    });
}

/// Overwrites the header of a file's first page.
fn damage(file: &Path) -> Result<()> {
    Ok(fs::File::options().write(true).open(file)?.write_all_at(&[0xff; 64], 0)?)
}

mod long {
    use super::*;

    #[test]
    #[ignore = "needs PostgreSQL 13 in BATON_POSTGRESQL"]
    fn rehearsal_leaves_production_13_untouched() {
        check_production_is_untouched(13);
    }

    #[test]
    #[ignore = "needs PostgreSQL 18 in BATON_POSTGRESQL"]
    fn rehearsal_leaves_production_18_untouched() {
        check_production_is_untouched(18);
    }

    #[test]
    fn failed_check_and_damaged_standby_raise_an_alert() {
        with_group(&HealingOptions { sites: SITES.into(), ..HealingOptions::default() }, |group| {
            let checks = "[{ name: Wrong, sql: SELECT false }, { name: Slow, argv: [/bin/sh, -c, sleep 600], timeout: 1s }, \
                          { name: Right, sql: SELECT true }]";
            configure(group, &format!("checks: {checks}"))?;
            let report = expect_failure(group, "\"Wrong\" failed: the query returned false")?;
            let checks = &report["rehearsal"]["result"]["checks"];
            ensure!(
                checks[3]["failure"] == "it did not finish within 1s" && checks[4]["failure"].is_null(),
                "{checks}"
            );
            group.wait_for_output("status", "rehearse --to a3")?;
            configure(group, "")?;
            rehearse(group, true)?;
            group.wait_for_clean_status()?;

            // The standby cannot tell a stalled stream from an idle primary.
            let streaming = "SELECT pid FROM pg_stat_replication WHERE application_name = 'pg3' AND state <> 'startup'";
            let sender = group.query(0, streaming)?;
            let sender = Pid::from_raw(sender.parse()?).context("a process")?;
            kill_process(sender, Signal::STOP)?;
            let stalled = group.sql(0, "CREATE TABLE missing ()").and_then(|_| rehearse(group, true));
            kill_process(sender, Signal::CONT)?;
            let stalled = stalled?["rehearsal"]["result"].take();
            ensure!(serde_json::from_value::<TimeSpan>(stalled["data_age"].clone())? > TimeSpan(0), "{stalled}");
            group.wait_for_clean_status()?;

            group.sql(0, "CREATE MATERIALIZED VIEW old AS SELECT generate_series(1, 1000)")?;
            group.sql(0, "VACUUM FREEZE old")?;
            replay_checkpoint(group)?;
            group.sql(2, "CHECKPOINT")?;
            damage(&group.servers[2].data().join(group.query(0, "pg_relation_filepath('old')")?))?;
            group.wait_for_clean_status()?;
            expect_failure(group, "invalid page in block 0")?;
            group.run("rehearse", &["--to", "a2"])?;
            group.wait_for_output("status", "failed on a3")?;
            wait_until_discarded(group)
        });
    }

    #[test]
    fn pgbackrest_backup_is_restored_and_its_damage_found() {
        let archive = Archive::new(Tool::PgBackRest).expect("an archive");
        let options = HealingOptions { sites: SITES.into(), ..archive.options() };
        with_group(&options, |group| {
            group.sql(0, "CREATE TABLE old AS SELECT generate_series(1, 1000)")?;
            archive.take_backup(group)?;
            group.sql(0, "CREATE TABLE after_backup ()")?;
            switch_wal(group, 0)?;
            wait_for_value(group, 0, "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'", "0")?;
            let block = read_code_blocks(HOW_TO).into_iter().find(|block| block.text.contains("pgbackrest"));
            let documented = block.context("the manual has no restore")?.text;
            let (_, restore) = documented.split_once("restore: [").context("the manual has no restore")?;
            let own = format!("pgbackrest, --config={}/pgbackrest.conf,", archive.directory.path().display());
            let restore = format!("restore: [{}", restore.trim().replace('\n', " ").replace("pgbackrest,", &own));
            configure(
                group,
                &format!("{restore}, checks: [{{ name: Replayed, sql: SELECT count(*) = 0 FROM after_backup }}]"),
            )?;
            let result = rehearse(group, true)?["rehearsal"]["result"].take();
            ensure!(result["is_restore"] == true && !result["data_age"].is_null(), "{result}");

            let missing = group.query(0, "pg_walfile_name(pg_current_wal_lsn())")?;
            for number in 0..4 {
                group.sql(0, &format!("CREATE TABLE later_{number} ()"))?;
                switch_wal(group, 0)?;
            }
            wait_for_value(group, 0, "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'", "0")?;
            let find = Command::new("find")
                .arg(archive.directory.path())
                .args(["-name", &format!("{missing}-*"), "-delete"])
                .status()?;
            ensure!(find.success());
            expect_failure(group, "the WAL archive has a gap")?;

            let initdb = options.bin_dir().join("initdb");
            configure(group, &format!("restore: [{initdb:?}, --no-sync, '{{data}}']"))?;
            expect_failure(group, "belongs to another cluster")?;
            configure(group, &restore)?;

            let table = group.query(0, "pg_relation_filepath('old')")?;
            let backup = archive.directory.path().join("repo/backup/orders/latest/pg_data");
            damage(&backup.join(format!("{table}.lz4")))?;
            expect_failure(group, "pgbackrest ended with")?;

            // This restore would overwrite the standby.
            let target = format!("--delta, --force, --pg1-path={}", group.servers[2].home.join("stopped").display());
            fs::create_dir(group.servers[2].home.join("stopped"))?;
            fs::write(group.servers[2].home.join("stopped/PG_VERSION"), "kept")?;
            servers::chown_to_postgres(&group.servers[2].home.join("stopped"))?;
            configure(group, &restore.replace("\"--pg1-path={data}\"", &target))?;
            expect_failure(group, "Read-only file system")?;
            ensure!(fs::read_to_string(group.servers[2].home.join("stopped/PG_VERSION"))? == "kept");
            wait_until_discarded(group)
        });
    }

    #[test]
    fn failover_preempts_each_phase() {
        let options = HealingOptions {
            server_settings: format!("restore_command = '{SLOW_RESTORE_COMMAND}'"),
            ..HealingOptions::with_overrides(
                "automatic: { cooldown: 1s, grace: 3s, repairs: { start: null, rejoin: null } }",
            )
        };
        with_group(&options, |group| {
            for phase in RehearsalPhase::ALL {
                let old = group.wait_until_healthy()?;
                let standby = (old + 1) % MEMBERS[..3].len();
                configure(group, &phase.settings(&options.bin_dir(), &group.servers[standby]))?;
                let run = phase.reach(&group.cluster, MEMBERS[standby])?;
                group.servers[old].kill()?;
                ensure!(group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)? != old, "{phase:?}");
                let ended = group.cluster.json(&["show", &run])?;
                ensure!(
                    ended["why"] == "preempted by failover" || phase == RehearsalPhase::Discard,
                    "{}",
                    ended["why"]
                );
                wait_until_discarded(group)?;
                // The repair `rearm` would cancel the rejoin.
                poll_until(RECOVERY_TIMEOUT, "the repairs after the failover", || {
                    let status = group.status()?;
                    ensure!(status["open_run"].is_null() && status["automatic"]["limited"].is_null());
                    Ok(())
                })?;
                group.run(
                    "rejoin",
                    &["-i", &format!("member={}", MEMBERS[old]), &format!("--accept-data-loss={NAME}")],
                )?;
                group.wait_for_clean_status()?;
            }
            Ok(())
        });
    }

    /// The standby may first have to be detached and rejoined.
    fn start_copy(group: &HealingGroup, settings: &str) -> Result<String> {
        poll_until(RECOVERY_TIMEOUT * 2, "a rehearsal", || {
            configure(group, settings)?;
            RehearsalPhase::Copy.reach(&group.cluster, "a3")
        })
    }

    #[test]
    fn nothing_remains_after_crash_power_loss_or_full_disk() {
        let options =
            HealingOptions { disks: DiskLayout::OnePerServer, sites: SITES.into(), ..HealingOptions::default() };
        with_group(&options, |group| {
            add_tablespace(group)?;
            configure(group, "share_volume: false")?;
            expect_failure(group, "is on the same volume as")?;
            let kept = directory(group).join("keep");
            fs::write(&kept, "")?;
            let links =
                format!("ln -s {} {} $TMPDIR", group.servers[2].data().display(), group.local_directory().display());
            let checks =
                format!("checks: [{{ name: Wait, argv: [/bin/sh, -c, '{links}; setsid sleep 600 & sleep 600'] }}]");
            configure(group, &checks)?;

            let run = RehearsalPhase::Checks.reach(&group.cluster, "a3")?;
            group.command(&["abort", &run])?;
            wait_until_discarded(group)?;
            RehearsalPhase::Checks.reach(&group.cluster, "a3")?;
            group.reconfigure("description: No later run needs the rehearsal's host")?;
            wait_until_discarded(group)?;

            RehearsalPhase::Checks.reach(&group.cluster, "a3")?;
            group.cluster.kill_agent(HOSTS[2]);
            poll_until(RECOVERY_TIMEOUT, "the end of the copy's processes", || check_no_process(group))?;
            group.cluster.start_agent(&group.registry, HOSTS[2])?;
            wait_until_discarded(group)?;

            start_copy(group, &RehearsalPhase::Copy.settings(&options.bin_dir(), &group.servers[2]))?;
            group.power_off(2)?;
            group.end_faults()?;
            wait_until_discarded(group)?;

            start_copy(group, "min_free: 200MiB, max_rate: 32KiB")?;
            group.disks[2].fill(100 << 20)?;
            group.wait_for_output("status", "but min_free is 200MiB")?;
            wait_until_discarded(group)?;
            group.disks[2].free()?;

            configure(group, "")?;
            rehearse(group, true)?;
            ensure!(kept.exists() && group.query(2, "SELECT count(*) FROM spaced")? == "1000");
            group.wait_for_clean_status()
        });
    }

    #[test]
    fn rehearsal_of_the_manual_starts_in_its_window() {
        with_group(&HealingOptions { sites: SITES.into(), ..HealingOptions::default() }, |group| {
            group.sql(0, "CREATE DATABASE shop")?;
            psql(group, 0, "shop", "CREATE TABLE orders AS SELECT now() AS at")?;
            fs::create_dir(directory(group))?;
            for block in read_code_blocks(HOW_TO)
                .iter()
                .filter(|block| block.language == "yaml" && !block.text.contains("pgbackrest"))
            {
                group
                    .group_file
                    .merge(&block.text.replace("/srv/rehearsal", &directory(group).display().to_string()))?;
            }
            group.group_file.merge("vars: { rehearsal: { share_volume: true } }")?;
            group.reconfigure("windows: { nights: { from: '00:00', to: '00:00', time_zone: UTC } }")?;
            poll_until(RECOVERY_TIMEOUT * 2, "a scheduled rehearsal", || {
                let rehearsal = &group.status()?["tests"]["rehearsals"][0];
                ensure!(rehearsal["member"] == "a3" && !rehearsal["last_passed"].is_null(), "{rehearsal}");
                Ok(())
            })?;
            group.wait_for_clean_status()
        });
    }

    mod release {
        use super::*;

        #[test]
        fn rehearsal_leaves_production_untouched() {
            check_production_is_untouched(15);
        }
    }
}
