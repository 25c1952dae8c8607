//! Servers whose programs and files are not where Debian puts them.

mod long {
    use std::{fs, path::Path, time::Instant};

    use anyhow::{Result, ensure};
    use baton_lab::postgresql::{NAME, servers};

    use crate::healing::{
        fixture::{DiskLayout, HealingGroup, HealingOptions, RECOVERY_TIMEOUT, SERVERS, with_group},
        rebuilds::empty_data_directory,
    };

    const NO_COOLDOWN: &str = "automatic: { cooldown: 1s, grace: 3s }";

    fn rejoin_third_server(group: &HealingGroup) -> Result<usize> {
        group.run("rejoin", &["-i", "member=a3", &format!("--accept-data-loss={NAME}")])?;
        group.wait_until_healthy()
    }

    fn read_logs(data: &Path) -> Result<String> {
        fs::read_dir(data.join("log"))?.map(|file| Ok(fs::read_to_string(file?.path())?)).collect()
    }

    fn check_main_scenarios(version: u32) {
        let options = HealingOptions {
            version,
            has_red_hat_layout: true,
            requires_password: true,
            ..HealingOptions::with_overrides(NO_COOLDOWN)
        };
        with_group(&options, |group| {
            group.run("switchover", &["--to", "a2"])?;
            ensure!(group.wait_until_healthy()? == 1);

            // The old primary has diverged, so it is rewound. Its log is the evidence of its failure.
            group.isolate(1)?;
            group.sql(
                1,
                "SET synchronous_commit = local; CREATE TABLE lost (); DO $$BEGIN RAISE LOG 'evidence'; END$$",
            )?;
            group.power_off(1)?;
            group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?;
            group.end_faults()?;
            let primary = group.wait_until_healthy()?;
            ensure!(primary != 1 && read_logs(&group.servers[1].data())?.contains("evidence"));

            group.servers[primary].kill()?;
            group.clients.wait_for_commit(Instant::now(), RECOVERY_TIMEOUT)?;
            group.wait_until_healthy()?;
            group.wait_for_clean_status()?;

            for value in ["150", "80"] {
                group.configure_all(&format!("max_connections = {value}"))?;
                group.run("restart", &[])?;
                group.wait_until_healthy()?;
                for host in 0..SERVERS {
                    ensure!(group.query(host, "current_setting('max_connections')")? == value);
                }
            }
            group.run("rotate-password", &[])?;

            if group.wait_until_healthy()? == 2 {
                group.run("switchover", &["--to", "a1"])?;
                group.wait_until_healthy()?;
            }
            empty_data_directory(group, 2)?;
            rejoin_third_server(group)?;
            group.run("switchover", &["--to", "a3"])?;
            ensure!(group.wait_until_healthy()? == 2);
            group.wait_for_clean_status()
        });
    }

    #[test]
    fn standby_is_rebuilt_on_mount_point_with_tablespace_and_separate_wal() {
        let options = HealingOptions { disks: DiskLayout::MountPoints, ..HealingOptions::with_overrides(NO_COOLDOWN) };
        with_group(&options, |group| {
            group.sql(0, &format!("CREATE TABLESPACE space LOCATION '{}'", group.local_directory().display()))?;
            group.sql(0, "CREATE TABLE spaced TABLESPACE space AS SELECT generate_series(1, 1000)")?;
            group.runtime.block_on(group.servers[0].wait_for_standbys(2))?;
            let data = group.servers[2].data();
            let wal = fs::read_link(data.join("pg_wal"))?;
            group.reconfigure("vars: { restore: [/usr/bin/pgbackrest, --stanza=absent, restore] }")?;
            group.servers[2].stop_immediately()?;
            fs::write(data.with_extension("rewinding"), "")?;
            // A repair does not replace data that it cannot keep.
            group.wait_for_output("runs", "is a mount point")?;
            // Nor do its refusals use up the operator's attempts.
            group.wait_for_output("status", "has failed 3 times in a row")?;
            group.reconfigure("vars: { restore: [] }")?;
            ensure!(rejoin_third_server(group).is_err() && data.join("base").exists(), "lost+found belongs to root");
            for server in &group.servers {
                servers::chown_to_postgres(&server.data().join("lost+found"))?;
            }
            group.command(&["retry", group.status()?["open_run"]["id"].as_str().unwrap_or_default()])?;
            group.wait_until_healthy()?;
            ensure!(fs::read_link(data.join("pg_wal"))? == wal && data.join("lost+found").exists());
            group.run("switchover", &["--to", "a3"])?;
            ensure!(group.wait_until_healthy()? == 2 && group.query(2, "SELECT count(*) FROM spaced")? == "1000");
            Ok(())
        });
    }

    #[test]
    #[ignore = "needs other PostgreSQL versions, which tests/long servers downloads"]
    fn main_scenarios_pass_with_red_hat_layout_on_version_13() {
        check_main_scenarios(13);
    }

    #[test]
    #[ignore = "needs other PostgreSQL versions, which tests/long servers downloads"]
    fn main_scenarios_pass_with_red_hat_layout_on_version_18() {
        check_main_scenarios(18);
    }
}
