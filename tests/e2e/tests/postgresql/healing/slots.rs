//! Permanent replication slots, with a real logical subscriber and `pg_receivewal`.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::{MetadataExt as _, chown},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::{PostgresServer, PostgresServerOptions, servers};
use baton_test_kit::poll::poll_until;

use super::fixture::{HOSTS, HealingGroup, HealingOptions, MEMBERS, RECOVERY_TIMEOUT, SERVERS, with_group};

const USABLE_SLOTS: &str =
    "SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots WHERE wal_status <> 'lost'";
const EVENTS: &str = "SELECT string_agg(e::text, ' ' ORDER BY id) FROM events e";
const CREATE_EVENTS: &str = "CREATE TABLE events (id serial PRIMARY KEY, payload text DEFAULT md5(random()::text))";
const NO_REPAIR: &str = "automatic: { repairs: { slots: { for: 1h } } }";

fn options(version: u32, overrides: &str) -> HealingOptions {
    HealingOptions {
        overrides: format!("vars: {{ permanent_slots: [barman, cdc] }}\n{overrides}"),
        server_settings: "wal_level = logical\nwal_keep_size = 0\nmax_slot_wal_keep_size = -1".to_owned(),
        version,
        ..HealingOptions::default()
    }
}

/// Waits until every server has the permanent slots, and only the primary has member slots. Returns the primary.
fn wait_for_copies(group: &HealingGroup) -> Result<usize> {
    let primary = group.wait_until_healthy()?;
    let standbys = || (0..SERVERS).filter(|&host| host != primary);
    let member_slots: String = standbys().map(|host| format!("baton_{} ", HOSTS[host])).collect();
    poll_until(RECOVERY_TIMEOUT, "copies of the slots", || {
        let slots = group.query(primary, USABLE_SLOTS)?;
        ensure!(slots == format!("barman {member_slots}cdc"), "the primary has the slots [{slots}]");
        let feedback = "SELECT count(catalog_xmin) FROM pg_replication_slots WHERE slot_name ~ '^baton_' AND active";
        ensure!(group.query(primary, feedback)? == "2", "a standby does not hold catalog_xmin");
        standbys().try_for_each(|host| {
            let slots = group.query(host, USABLE_SLOTS)?;
            ensure!(slots == "barman cdc", "{} has the slots [{slots}]", HOSTS[host]);
            let unverified = group.query(host, "current_setting('baton.unverified_slots', true)")?;
            ensure!(unverified.is_empty(), "{} has the unverified slots [{unverified}]", HOSTS[host]);
            Ok(())
        })
    })?;
    group.wait_until_healthy()
}

/// A subscriber and a WAL archive outside the group.
struct SlotConsumers {
    subscriber: PostgresServer,
    archive: PathBuf,
    conninfo: String,
}

impl SlotConsumers {
    fn start(group: &HealingGroup, version: u32) -> Result<Self> {
        let root = group.servers[0].home.parent().context("the server has no parent directory")?;
        let setup = PostgresServerOptions {
            programs: format!("/usr/lib/postgresql/{version}/bin").into(),
            endpoints: vec![("subscriber".to_owned(), "127.0.0.1".to_owned(), 5432)],
            fsync: false,
        };
        group.registry.add_data(&root.join("subscriber/data"))?;
        let subscriber = group.runtime.block_on(servers::build(root, &setup))?.remove(0);
        let hosts: Vec<&str> = group.servers.iter().map(|server| server.address.as_str()).collect();
        let conninfo = format!("host={} user=postgres connect_timeout=2 target_session_attrs=primary", hosts.join(","));
        let consumers = Self { archive: subscriber.home.join("archive"), subscriber, conninfo };
        fs::create_dir(&consumers.archive)?;
        chown(&consumers.archive, Some(fs::metadata(consumers.subscriber.data())?.uid()), None)?;
        group.sql(0, &format!("{CREATE_EVENTS}; CREATE PUBLICATION events FOR TABLE events"))?;
        group.sql(0, "SELECT pg_create_physical_replication_slot('barman', true)")?;
        consumers.sql(group, CREATE_EVENTS)?;
        let source = format!("CONNECTION '{}' PUBLICATION events", consumers.conninfo);
        consumers.sql(group, &format!("CREATE SUBSCRIPTION cdc {source} WITH (copy_data = false)"))?;
        Ok(consumers)
    }

    fn sql(&self, group: &HealingGroup, sql: &str) -> Result<()> {
        group.runtime.block_on(self.subscriber.run(sql))
    }

    /// Waits until the subscriber has exactly the rows that the primary has.
    fn wait_for_rows(&self, group: &HealingGroup, primary: usize) -> Result<()> {
        let expected = group.query(primary, EVENTS)?;
        poll_until(RECOVERY_TIMEOUT, "subscriber", || {
            let row = group
                .runtime
                .block_on(async { anyhow::Ok(self.subscriber.client().await?.query_one(EVENTS, &[]).await?) })?;
            let found: String = row.try_get(0)?;
            let [own, all] = [&found, &expected].map(|rows| rows.split(' ').count());
            ensure!(
                found == expected,
                "its {own} rows differ from the primary's {all}; {}",
                self.subscriber.log_tail()
            );
            Ok(())
        })
    }

    /// Runs `pg_receivewal` up to the end of a segment, and compares the archive with the primary's WAL.
    fn receive_wal(&self, group: &HealingGroup, primary: usize) -> Result<()> {
        group.sql(primary, "SELECT pg_switch_wal()")?;
        let (end, archive) = (group.query(primary, "pg_current_wal_lsn()")?, self.archive.display().to_string());
        // Read the segments first, because the primary may recycle them once the slot has advanced.
        let originals = read_segments(&group.servers[primary].data().join("pg_wal"))?;
        let before = read_segments(&self.archive)?;
        let arguments =
            ["-D", &archive, "-d", &self.conninfo, "-S", "barman", "--synchronous", "--no-loop", "-E", &end];
        self.subscriber.postgres("pg_receivewal", &arguments)?;
        let segments = read_segments(&self.archive)?;
        let numbers: Vec<u32> = segments.keys().copied().collect();
        ensure!(numbers.windows(2).all(|pair| pair[0] + 1 == pair[1]), "the archive has a gap: {numbers:?}");
        ensure!(segments.len() > before.len(), "no segment was archived after {numbers:?}");
        for (number, file) in segments.iter().filter(|(number, _)| !before.contains_key(number)) {
            ensure!(originals.get(number) == Some(file), "segment {} differs from the primary's", file.0);
        }

        // pg_receivewal reports its position when it starts, but not always when it ends.
        let segment_of = |position: &str| format!("div({position} - '0/0'::pg_lsn, 16 * 1024 * 1024)");
        let is_current = format!("{} >= {}", segment_of("restart_lsn"), segment_of(&format!("'{end}'::pg_lsn")));
        let is_current = format!("SELECT {is_current} FROM pg_replication_slots WHERE slot_name = 'barman'");
        poll_until(RECOVERY_TIMEOUT, "the archive's confirmation", || {
            self.subscriber.postgres("pg_receivewal", &arguments)?;
            ensure!(group.query(primary, &is_current)? == "true", "the slot is a segment behind {end}");
            Ok(())
        })
    }

    /// Runs both consumers until they have everything that the primary has now, and stops them again.
    fn catch_up(&self, group: &HealingGroup, primary: usize) -> Result<()> {
        self.sql(group, "ALTER SUBSCRIPTION cdc ENABLE")?;
        self.wait_for_rows(group, primary)?;
        self.sql(group, "ALTER SUBSCRIPTION cdc DISABLE")?;
        self.receive_wal(group, primary)
    }
}

/// Returns the name and checksum of each complete segment on its latest timeline. The tests write less than 4 GiB, so
/// the last field of the name is the segment number.
fn read_segments(directory: &Path) -> Result<BTreeMap<u32, (String, u64)>> {
    let mut names: Vec<String> =
        fs::read_dir(directory)?.flatten().map(|file| file.file_name().to_string_lossy().into_owned()).collect();
    names.retain(|name| name.len() == 24 && name.chars().all(|c| c.is_ascii_hexdigit()));
    names.sort();
    let mut segments = BTreeMap::new();
    for name in names {
        let output = Command::new("cksum").arg(directory.join(&name)).output()?;
        // The server may have recycled the file.
        let text = String::from_utf8_lossy(&output.stdout);
        let Some((checksum, _)) = text.split_once(' ') else { continue };
        segments.insert(u32::from_str_radix(&name[16..], 16)?, (name, checksum.parse()?));
    }
    Ok(segments)
}

/// Writes rows that can be decoded only with old catalog rows, and removes everything that no slot retains.
fn write_and_clean_up(group: &HealingGroup, primary: usize) -> Result<()> {
    for sql in [
        "INSERT INTO events SELECT FROM generate_series(1, 100)",
        "UPDATE events SET payload = DEFAULT WHERE id % 7 = 0",
        "DELETE FROM events WHERE id % 31 = 0",
        "ALTER TABLE events ADD COLUMN extra int",
        "ALTER TABLE events ALTER COLUMN payload SET STATISTICS 50",
        "ALTER TABLE events DROP COLUMN extra",
        "INSERT INTO events SELECT FROM generate_series(1, 100)",
        "SELECT pg_switch_wal()",
        "VACUUM pg_class, pg_attribute",
        "SELECT pg_switch_wal()",
        "CHECKPOINT",
    ] {
        group.sql(primary, sql)?;
    }
    let end = group.query(primary, "pg_current_wal_lsn()")?;
    for host in (0..SERVERS).filter(|&host| host != primary) {
        poll_until(RECOVERY_TIMEOUT, "replay", || {
            ensure!(group.query(host, &format!("pg_last_wal_replay_lsn() >= '{end}'"))? == "true");
            Ok(())
        })?;
        group.sql(host, "CHECKPOINT")?;
    }
    Ok(())
}

/// Cuts the primary's power, and returns its successor. The old primary stays off.
fn fail_over(group: &mut HealingGroup, primary: usize) -> Result<usize> {
    // A copy restarts its standby, which proves nothing until the next repair.
    group.wait_for_automatic_failover_forecast()?;
    group.power_off(primary)?;
    poll_until(RECOVERY_TIMEOUT, "failover", || {
        group.clients.current_writer().filter(|&host| host != primary).context("no other server accepts writes")
    })
}

fn switch_over(group: &HealingGroup, target: usize) -> Result<()> {
    group.run("switchover", &["--to", MEMBERS[target]])?;
    ensure!(wait_for_copies(group)? == target, "{} is not the primary", MEMBERS[target]);
    Ok(())
}

fn wait_for_warning(group: &HealingGroup, text: &str) -> Result<()> {
    poll_until(RECOVERY_TIMEOUT, "warning", || {
        let warnings = group.status()?["warnings"].to_string();
        ensure!(warnings.contains(text), "the warnings are {warnings}");
        Ok(())
    })
}

/// Runs each statement in its own transaction in the database `shop`, and returns the output.
fn run_in_shop(group: &HealingGroup, host: usize, statements: &[&str]) -> Result<String> {
    let server = &group.servers[host];
    let conninfo = format!("host={} port={} user=postgres dbname=shop", server.address, server.port);
    let mut arguments = vec!["-XAtq", "-v", "ON_ERROR_STOP=1", "-d", conninfo.as_str()];
    arguments.extend(statements.iter().flat_map(|&statement| ["-c", statement]));
    server.postgres("psql", &arguments)
}

/// Creates `cdc` again in the database `shop`, before Baton can see that it is missing, and waits for the new copies.
fn recreate_slot_in_shop(group: &HealingGroup, primary: usize) -> Result<()> {
    group.sql(primary, "CREATE DATABASE shop")?;
    let statements = [
        "CREATE TABLE items (n int)",
        "SELECT pg_drop_replication_slot('cdc')",
        "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')",
        "INSERT INTO items VALUES (42)",
    ];
    run_in_shop(group, primary, &statements)?;

    poll_until(RECOVERY_TIMEOUT, "copies of the new slot", || {
        (0..SERVERS).try_for_each(|host| {
            let database = group.query(host, "SELECT database FROM pg_replication_slots WHERE slot_name = 'cdc'")?;
            ensure!(database == "shop", "{} has the slot in the database [{database}]", HOSTS[host]);
            Ok(())
        })
    })?;
    wait_for_copies(group).map(drop)
}

/// Runs a test with both consumers stopped, after the standbys have copied their slots.
fn with_consumers(
    version: u32,
    overrides: &str,
    test: impl FnOnce(&mut HealingGroup, &SlotConsumers) -> Result<()> + Send,
) {
    with_group(&options(version, overrides), |group| {
        let consumers = SlotConsumers::start(group, version)?;
        if overrides == NO_REPAIR {
            group.run("slots", &[])?;
        }
        wait_for_copies(group)?;
        write_and_clean_up(group, 0)?;
        consumers.catch_up(group, 0)?;
        test(group, &consumers)
    });
}

/// The last move is to the server that failed, whose slots `pg_rewind` has removed.
fn move_while_consumers_are_stopped(group: &mut HealingGroup, consumers: &SlotConsumers) -> Result<()> {
    write_and_clean_up(group, 0)?;
    switch_over(group, 1)?;
    write_and_clean_up(group, 1)?;

    fail_over(group, 1)?;
    group.end_faults()?;
    let primary = wait_for_copies(group)?;
    write_and_clean_up(group, primary)?;

    switch_over(group, 1)?;
    write_and_clean_up(group, 1)?;
    consumers.catch_up(group, 1)?;
    (0..SERVERS).try_for_each(|host| {
        ensure!(group.query(host, "current_setting('max_slot_wal_keep_size')")? != "-1", "WAL is unlimited");
        ensure!(group.query(host, "current_setting('wal_keep_size')")? == "0", "wal_keep_size was not restored");
        Ok(())
    })
}

/// The primary's slots advance past the copies, so only the standbys' feedback keeps the catalog rows for those.
fn move_while_consumers_run(group: &mut HealingGroup, consumers: &SlotConsumers) -> Result<()> {
    let write_and_consume = |group: &HealingGroup, primary| {
        write_and_clean_up(group, primary)?;
        consumers.wait_for_rows(group, primary)?;
        consumers.receive_wal(group, primary)
    };
    consumers.sql(group, "ALTER SUBSCRIPTION cdc ENABLE")?;
    write_and_consume(group, 0)?;
    switch_over(group, 1)?;
    write_and_consume(group, 1)?;
    write_and_consume(group, 1)?;

    let primary = fail_over(group, 1)?;
    consumers.wait_for_rows(group, primary)?;
    group.end_faults()?;
    ensure!(wait_for_copies(group)? == primary, "the primary has changed again");
    write_and_consume(group, primary)
}

/// Replaces a standby's data directory, through a rejoin that finds an interrupted rewind.
fn rebuild(group: &HealingGroup, host: usize) -> Result<()> {
    let server = &group.servers[host];
    let marker = server.data().with_extension("rewinding");
    fs::write(&marker, "")?;
    server.stop_immediately()?;
    poll_until(RECOVERY_TIMEOUT, "base backup", || {
        ensure!(!marker.exists() && group.query(host, "pg_is_in_recovery()")? == "true");
        Ok(())
    })?;
    group.wait_until_healthy().map(drop)
}

mod long {
    use super::*;

    #[test]
    #[ignore = "needs other PostgreSQL versions, which tests/long servers downloads"]
    fn consumers_resume_after_two_moves_on_version_18() {
        with_consumers(18, "", move_while_consumers_run);
    }

    #[test]
    fn failover_but_no_switchover_warns_that_a_consumer_may_be_ahead() {
        with_consumers(15, "", |group, _| {
            switch_over(group, 1)?;
            group.wait_for_clean_status()?;

            recreate_slot_in_shop(group, 1)?;
            fail_over(group, 1)?;
            group.end_faults()?;
            let primary = wait_for_copies(group)?;
            let peek = "SELECT data FROM pg_logical_slot_peek_changes('cdc', NULL, NULL)";
            let changes = run_in_shop(group, primary, &[peek])?;
            ensure!(changes.contains("n[integer]:42"), "the consumer reads [{changes}]");
            group.wait_for_output("status", "consumer of slot cdc may be ahead")?;

            poll_until(RECOVERY_TIMEOUT, "the confirmation", || group.run("confirm-consumers", &[]))?;
            group.wait_for_clean_status()
        });
    }

    #[test]
    #[ignore = "needs other PostgreSQL versions, which tests/long servers downloads"]
    fn held_consumer_is_never_ahead_on_version_17() {
        with_consumers(17, "", |group, consumers| {
            let wait_for_slots = |group: &HealingGroup, host, expected: &str| {
                poll_until(RECOVERY_TIMEOUT, expected, || {
                    let slots = group.query(host, "current_setting('synchronized_standby_slots')")?;
                    ensure!(slots == expected, "consumers wait for [{slots}]");
                    Ok(())
                })
            };
            // The copies were made before the slot had the option.
            consumers.sql(group, "ALTER SUBSCRIPTION cdc SET (failover = true)")?;
            consumers.sql(group, "ALTER SUBSCRIPTION cdc ENABLE")?;
            // A repair may already be replacing them, and keeps the group busy.
            poll_until(RECOVERY_TIMEOUT, "the new setting", || group.reconfigure("vars: { hold_consumers: true }"))?;
            poll_until(RECOVERY_TIMEOUT, "the slots runbook", || group.run("slots", &[]))?;
            wait_for_slots(group, 0, "baton_pg2,baton_pg3")?;

            // A lost standby does not hold the consumer.
            group.power_off(2)?;
            wait_for_slots(group, 0, "baton_pg2")?;
            group.sql(0, "INSERT INTO events DEFAULT VALUES")?;
            consumers.wait_for_rows(group, 0)?;
            group.end_faults()?;
            wait_for_copies(group)?;
            wait_for_slots(group, 0, "baton_pg2,baton_pg3")?;

            group.wait_for_automatic_failover_forecast()?;
            group.isolate(0)?;
            group.sql(0, "SET synchronous_commit = local; INSERT INTO events DEFAULT VALUES")?;
            let primary = poll_until(RECOVERY_TIMEOUT, "failover", || {
                group.clients.current_writer().filter(|&host| host != 0).context("no other server accepts writes")
            })?;
            group.end_faults()?;
            group.wait_until_healthy()?;
            consumers.receive_wal(group, primary)?;
            wait_for_copies(group)?;
            group.sql(primary, "INSERT INTO events DEFAULT VALUES")?;
            consumers.wait_for_rows(group, primary)?;
            wait_for_slots(group, 0, "")?;
            group.wait_for_clean_status()
        });
    }

    #[test]
    #[ignore = "needs other PostgreSQL versions, which tests/long servers downloads"]
    fn stopped_consumers_resume_after_three_moves_on_version_18() {
        with_consumers(18, "", move_while_consumers_are_stopped);
    }

    #[test]
    fn failover_avoids_rebuilt_standby_until_it_has_copies() {
        with_consumers(15, NO_REPAIR, |group, consumers| {
            write_and_clean_up(group, 0)?;
            rebuild(group, 1)?;
            let failure = group.run("slots", &[]).err().context("the slots were copied without their WAL")?;
            ensure!(failure.to_string().contains("needs WAL that this standby no longer has"), "{failure}");
            let halted = group.status()?["open_run"]["id"].as_str().context("the run has not halted")?.to_owned();
            let aborted = group.cluster.baton(&["abort", &halted, "--reason", "test"])?;
            ensure!(aborted.status.success(), "cannot abort {halted}: {aborted:?}");
            group.wait_until_healthy()?;

            ensure!(fail_over(group, 0)? == 2, "the standby without copies was promoted");
            group.end_faults()?;
            group.wait_until_healthy()?;
            // A logical slot releases its WAL in steps.
            for _ in 0..2 {
                write_and_clean_up(group, 2)?;
                consumers.catch_up(group, 2)?;
            }
            group.sql(2, "CHECKPOINT")?;
            group.run("slots", &[])?;
            wait_for_copies(group)?;
            write_and_clean_up(group, 2)?;
            switch_over(group, 1)?;
            consumers.catch_up(group, 1)
        });
    }

    #[test]
    fn switchover_is_refused_until_target_has_the_slots() {
        with_group(&options(15, NO_REPAIR), |group| {
            group.sql(0, "SELECT pg_create_physical_replication_slot('barman', true)")?;
            group.sql(0, "SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')")?;
            let refusal = group.run("switchover", &["--to", "a2"]).err().context("the switchover was not refused")?;
            ensure!(refusal.to_string().contains("no usable copy of the permanent slot barman, cdc"), "{refusal}");
            group.run("slots", &[])?;
            wait_for_copies(group)?;

            group.sql(2, "SELECT pg_create_physical_replication_slot('leftover', true)")?;
            group.wait_for_output("status", "unused replication slot leftover on pg3")?;
            let status = group.status()?.to_string();
            ensure!(!status.contains("unused replication slot barman"), "{status}");
            group.sql(2, "SELECT pg_drop_replication_slot('leftover')")?;

            group.sql(1, "SELECT pg_drop_replication_slot('barman')")?;
            group.run("switchover", &["--to", "a2", "--override", "slots=test"])?;
            ensure!(group.wait_until_healthy()? == 1, "a2 is not the primary");

            // Copies of slots that the primary no longer has would retain WAL.
            group.sql(
                1,
                "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name !~ '^baton_'",
            )?;
            group.run("slots", &[])?;
            for host in [0, 2] {
                let slots = group.query(host, USABLE_SLOTS)?;
                ensure!(slots.is_empty(), "{} still has the slots [{slots}]", HOSTS[host]);
            }
            wait_for_warning(group, "permanent slot barman is missing")
        });
    }

    #[test]
    fn consumers_resume_after_two_moves_on_version_15() {
        with_consumers(15, "", move_while_consumers_run);
    }

    mod release {
        use super::*;

        #[test]
        fn stopped_consumers_resume_after_three_moves_on_version_15() {
            with_consumers(15, "", move_while_consumers_are_stopped);
        }
    }
}
