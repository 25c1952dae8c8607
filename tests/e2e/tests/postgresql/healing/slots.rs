//! Permanent replication slots, with a real logical subscriber and `pg_receivewal`.

use std::{
    collections::BTreeSet,
    env, fs,
    os::unix::fs::{MetadataExt as _, chown},
    path::PathBuf,
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    cluster::poll_until,
    postgresql::{PostgresServer, PostgresServerOptions, servers},
};

use super::fixture::{HOSTS, HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group};

const USABLE_SLOTS: &str =
    "SELECT string_agg(slot_name, ' ' ORDER BY slot_name) FROM pg_replication_slots WHERE wal_status <> 'lost'";
const EVENTS: &str = "SELECT concat(count(*), ' ', sum(id)) FROM events";
const CREATE_EVENTS: &str = "CREATE TABLE events (id serial PRIMARY KEY)";

fn options(version: u32, overrides: &str) -> HealingOptions {
    HealingOptions {
        // The long lease keeps the primary up on an overloaded machine.
        overrides: format!("vars: {{ permanent_slots: [barman, cdc] }}\nlease: {{ lasts: 15s }}\n{overrides}"),
        server_settings: "wal_level = logical\nwal_keep_size = 0\nmax_slot_wal_keep_size = -1".to_owned(),
        version,
        ..HealingOptions::default()
    }
}

/// Waits until every server has the permanent slots, and only the primary has member slots. Returns the primary.
fn wait_for_copies(group: &HealingGroup) -> Result<usize> {
    let primary = group.wait_until_healthy()?;
    let standbys = || (0..HOSTS.len()).filter(|&host| host != primary);
    let member_slots: String = standbys().map(|host| format!("baton_{} ", HOSTS[host])).collect();
    poll_until(RECOVERY_TIMEOUT, "copies of the slots", || {
        let slots = group.query(primary, USABLE_SLOTS)?;
        ensure!(slots == format!("barman {member_slots}cdc"), "the primary has the slots [{slots}]");
        let feedback = "SELECT count(catalog_xmin) FROM pg_replication_slots WHERE slot_name ~ '^baton_' AND active";
        ensure!(group.query(primary, feedback)? == "2", "a standby does not hold catalog_xmin");
        standbys().try_for_each(|host| {
            let slots = group.query(host, USABLE_SLOTS)?;
            ensure!(slots == "barman cdc", "{} has the slots [{slots}]", HOSTS[host]);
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

    /// Runs both consumers until they have everything that the primary has now, and checks that there is no gap.
    fn catch_up(&self, group: &HealingGroup, primary: usize) -> Result<()> {
        self.sql(group, "ALTER SUBSCRIPTION cdc ENABLE")?;
        let expected = group.query(primary, EVENTS)?;
        poll_until(RECOVERY_TIMEOUT, "subscriber", || {
            let row = group
                .runtime
                .block_on(async { anyhow::Ok(self.subscriber.client().await?.query_one(EVENTS, &[]).await?) })?;
            let found: String = row.get(0);
            ensure!(found == expected, "it has {found} instead of {expected}; {}", self.subscriber.log_tail());
            Ok(())
        })?;
        self.sql(group, "ALTER SUBSCRIPTION cdc DISABLE")?;

        let (end, archive) = (group.query(primary, "pg_current_wal_lsn()")?, self.archive.display().to_string());
        let arguments =
            ["-D", &archive, "-d", &self.conninfo, "-S", "barman", "--synchronous", "--no-loop", "-E", &end];
        self.subscriber.postgres("pg_receivewal", &arguments)?;
        // The test writes less than 4 GiB, so the last field of a file's name is its segment number.
        let names = fs::read_dir(&self.archive)?.flatten().map(|file| file.file_name().to_string_lossy().into_owned());
        let segments: BTreeSet<u32> =
            names.filter_map(|name| u32::from_str_radix(name.get(16..24)?, 16).ok()).collect();
        let (first, last) = segments.first().zip(segments.last()).context("the WAL archive is empty")?;
        ensure!((*first..=*last).all(|number| segments.contains(&number)), "the archive has a gap: {segments:?}");
        Ok(())
    }
}

/// Writes rows that can be decoded only with old catalog rows, and removes everything that no slot retains.
fn write_and_clean_up(group: &HealingGroup, primary: usize) -> Result<()> {
    for sql in [
        "INSERT INTO events SELECT FROM generate_series(1, 100)",
        "ALTER TABLE events ADD COLUMN extra int",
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
    for host in (0..HOSTS.len()).filter(|&host| host != primary) {
        poll_until(RECOVERY_TIMEOUT, "replay", || {
            ensure!(group.query(host, &format!("pg_last_wal_replay_lsn() >= '{end}'"))? == "true");
            Ok(())
        })?;
        group.sql(host, "CHECKPOINT")?;
    }
    Ok(())
}

fn move_twice_while_consumers_are_stopped(version: u32) {
    with_group(&options(version, ""), |group| {
        let consumers = SlotConsumers::start(group, version)?;
        wait_for_copies(group)?;
        write_and_clean_up(group, 0)?;
        consumers.catch_up(group, 0)?;

        write_and_clean_up(group, 0)?;
        group.run("switchover", &["--to", "a2"])?;
        ensure!(wait_for_copies(group)? == 1, "a2 is not the primary");
        write_and_clean_up(group, 1)?;

        group.power_off(1)?;
        poll_until(RECOVERY_TIMEOUT, "failover", || {
            group.clients.current_writer().filter(|&host| host != 1).context("no other server accepts writes")
        })?;
        group.end_faults()?;
        let primary = wait_for_copies(group)?;
        write_and_clean_up(group, primary)?;
        consumers.catch_up(group, primary)?;
        (0..HOSTS.len()).try_for_each(|host| {
            ensure!(group.query(host, "current_setting('max_slot_wal_keep_size')")? != "-1", "WAL is unlimited");
            Ok(())
        })
    });
}

#[test]
fn consumers_resume_after_two_moves_on_version_15() {
    move_twice_while_consumers_are_stopped(15);
}

#[test]
fn consumers_resume_after_two_moves_on_version_18() {
    match env::var_os("BATON_POSTGRESQL") {
        Some(_) => move_twice_while_consumers_are_stopped(18),
        None => eprintln!("NOT TRIED: run \"tests/long servers\", which sets BATON_POSTGRESQL"),
    }
}

#[test]
fn switchover_is_refused_until_target_has_the_slots() {
    with_group(&options(15, "automatic: { repairs: { slots: { for: 1h } } }"), |group| {
        group.sql(0, "SELECT pg_create_physical_replication_slot('barman', true)")?;
        group.sql(0, "SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')")?;
        let refusal = group.run("switchover", &["--to", "a2"]).err().context("the switchover was not refused")?;
        ensure!(refusal.to_string().contains("no copy of the permanent slot barman, cdc"), "{refusal}");
        group.run("slots", &[])?;
        wait_for_copies(group)?;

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
        Ok(())
    });
}
