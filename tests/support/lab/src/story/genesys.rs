//! The Genesys Framework demo scenario. Site 1 dies, and an operator accepts the data loss and forces a failover to
//! site 2. Site 1 returns and becomes primary again. Site 1 then fails a second time and loses its databases, which are
//! rebuilt from site 2 (reseeded). Finally, a database is added.
//!
//! The checks use the SQL Server simulator's state, the clients' records and the components' reports.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail};
use baton_test_kit::poll::poll_until;
use futures::future::try_join_all;
use serde_json::Value;

use crate::{
    genesys::{
        GenesysInstallation, GenesysSite,
        installation::{ACCEPT_DATA_LOSS, NAME},
        site::{ADDED_DATABASE, COMPONENTS, CONFIG, CONFIG_BACKUP, DATABASES, GROUP, MESSAGE, PROXY, SCS, SITE_SCS},
    },
    sqlserver::{SERVICE, SqlServerWriter, writer},
    story::{
        RunOutputVerbosity, ScenarioReporter,
        command::{PRIMARY_IS_OFF, check_refused, run},
    },
};

mod data_loss;
mod actual_state;

pub use actual_state::GenesysStateSnapshot;

/// Timeout for any expected event.
const EVENT_TIMEOUT: Duration = Duration::from_secs(60);

/// The interval between a client's writes. It is short enough that a failover loses some writes, and long enough for
/// the simulated SQL Server to keep up.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

type WritersByDatabase = BTreeMap<String, SqlServerWriter>;

pub async fn run_scenario(
    lab: &mut GenesysInstallation,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
) -> Result<()> {
    reporter.chapter("The system starts at site 1, in the vendor's order");
    run(&lab.cluster, reporter, show, &["run", NAME, "start", "--reason", "a new day"])?;
    check_order(reporter, "started in order", &lab.genesys.effects()?, &startup(GenesysSite::One, &GenesysSite::BOTH));
    check_connections(lab, reporter, GenesysSite::One, &GenesysSite::BOTH)?;
    let writers = lab.start_writers(WRITE_INTERVAL).await?;
    wait_for_writes(&writers, 10).await?;
    let initial = GenesysStateSnapshot::of(&lab.genesys)?;
    initial.check_normal(reporter);

    let lost = fail_site_one(lab, reporter, show, &writers, 2).await?;

    reporter.chapter("Site 1 returns, and the system switches back");
    boot_site_one(lab, reporter)?;
    let unaccepted = ["run", NAME, "switchback", "--reason", "site 1 is repaired", "--yes"];
    reporter.log("the switchback discards writes that exist only on Node 1, so it requires --accept-data-loss");
    check_refused(&lab.cluster, reporter, &unaccepted, "BTN-0170", &["--accept-data-loss"])?;
    switch_back(lab, reporter, show, &writers, &lost, 3, &[ACCEPT_DATA_LOSS]).await?;
    check_initial_state_restored(lab, reporter, &initial).await?;

    reporter.chapter("A second site failure, in which the databases of Node 1 are lost");
    let again = fail_site_one(lab, reporter, show, &writers, 4).await?;
    boot_site_one(lab, reporter)?;
    let lost: LostRowsByDatabase = again.into_iter().map(|(name, rows)| (name.clone(), &rows | &lost[&name])).collect();
    reseed(lab, reporter, show).await?;
    switch_back(lab, reporter, show, &writers, &lost, 5, &[]).await?;
    check_initial_state_restored(lab, reporter, &initial).await?;

    reporter.chapter("A database is added to the group");
    add_database(lab, reporter, show).await?;
    for (_, writer) in writers {
        writer.stop().await;
    }
    Ok(())
}

/// The numbers of the rows that were acknowledged to a client but lost in a failover, by database.
type LostRowsByDatabase = BTreeMap<String, BTreeSet<i64>>;

/// Simulates a power failure of site 1, checks that Baton refuses the failover until the data loss is accepted, and
/// then fails over to site 2. Returns the lost rows.
async fn fail_site_one(
    lab: &mut GenesysInstallation,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
    writers: &WritersByDatabase,
    epoch: u64,
) -> Result<LostRowsByDatabase> {
    reporter.chapter("Site 1 loses power");
    let effects_before = lab.genesys.effects()?.len();
    wait_for_writes(writers, 5).await?;
    let started = Instant::now();
    let died = lab.crash(GenesysSite::One)?;
    lab.cluster.wait_for_leader(EVENT_TIMEOUT)?;
    reporter.log(&format!("{died} processes died, including a coordinator"));
    let control = lab.genesys.instances.control();
    let mut replicated = BTreeMap::new();
    let mut lost = LostRowsByDatabase::new();
    for (name, writer) in writers {
        let hardened = writer::hardened(control, &GenesysSite::Two.instance(), name)?;
        lost.insert(name.clone(), writer.record().acknowledged.difference(&hardened).copied().collect());
        replicated.insert(name.clone(), hardened);
    }
    let dead = actual_state::EndOfLogLsnsByDatabase::of(&lab.genesys)?;
    let details: Vec<String> = lost.iter().map(|(name, rows)| format!("{name} {}", rows.len())).collect();
    reporter.check(
        "some acknowledged rows are not replicated",
        lost.values().any(|rows| !rows.is_empty()),
        details.join(", "),
    );

    reporter.chapter("The failover shows its data-loss estimate and requires acceptance");
    data_loss::check_refusals(lab, reporter)?;
    data_loss::check_figures(lab, reporter, &dead)?;

    reporter.chapter("Failover to site 2");
    let failover = ["failover", NAME, "--reason", "site 1 has no power", ACCEPT_DATA_LOSS, PRIMARY_IS_OFF];
    let id = run(&lab.cluster, reporter, show, &failover)?;
    data_loss::check_acceptance_recorded(lab, reporter, &id)?;
    check_primary(lab, reporter, GenesysSite::Two, epoch)?;
    let primaries = lab.genesys.instances.control().primaries(GROUP)?;
    reporter.check("Node 2 is the only primary", primaries == [GenesysSite::Two.instance()], primaries.join(", "));
    check_order(
        reporter,
        "site 2 started in order",
        &lab.genesys.effects()?[effects_before..],
        &startup(GenesysSite::Two, &[]),
    );
    check_connections(lab, reporter, GenesysSite::Two, &[GenesysSite::Two])?;
    for (name, hardened) in &replicated {
        let now = writer::hardened(lab.genesys.instances.control(), &GenesysSite::Two.instance(), name)?;
        let gone: Vec<&i64> = lost[name].intersection(&now).collect();
        reporter.check(
            &format!("{name}: only rows that Node 2 had not hardened are lost"),
            hardened.is_subset(&now) && gone.is_empty(),
            format!("{} acknowledged rows lost, {} replicated rows retained", lost[name].len(), hardened.len()),
        );
    }
    wait_for_writes(writers, 5).await?;
    reporter.check("clients write to Node 2", true, "5 commits acknowledged in each database");
    record_outage(reporter, "failover to site 2, measured from the loss of site 1", writers, started);
    Ok(lost)
}

fn boot_site_one(lab: &mut GenesysInstallation, reporter: &mut ScenarioReporter) -> Result<()> {
    lab.boot(GenesysSite::One)?;
    reporter.log("site 1 has booted; only its agents are running");
    let status = lab.cluster.json(&["status", NAME])?;
    let limits = status["limits"].to_string();
    reporter.check("the group is limited until the switchback", limits.contains("failed over by force"), limits);
    Ok(())
}

async fn switch_back(
    lab: &GenesysInstallation,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
    writers: &WritersByDatabase,
    lost: &LostRowsByDatabase,
    epoch: u64,
    flags: &[&str],
) -> Result<()> {
    reporter.chapter("Switching back to normal operating mode");
    let (effects_before, since) = (lab.genesys.effects()?.len(), actual_state::now_ms());
    // Record the start time, so that the clients' downtime during the switchback can be measured afterwards.
    let started = Instant::now();
    run(
        &lab.cluster,
        reporter,
        show,
        &[&["run", NAME, "switchback", "--reason", "site 1 is repaired"], flags].concat(),
    )?;
    check_primary(lab, reporter, GenesysSite::One, epoch)?;
    actual_state::check_switchback_order(lab, reporter, since);
    let effects = &lab.genesys.effects()?[effects_before..];
    let [node, conf, backup] = [GenesysSite::One.node(), GenesysSite::Two.conf(), GenesysSite::Two.backup()];
    // The expected order of service starts and stops. Site 2 keeps serving until site 1's SQL Server has all the data.
    let mut expected: Vec<UnorderedServiceEvents> = vec![
        stage(&[(&node, SERVICE, "start")]),
        stage(&[(&conf, MESSAGE, "stop")]),
        stage(&[(&conf, SCS, "stop")]),
        stage(&[(&backup, CONFIG_BACKUP, "stop")]),
        stage(&[(&conf, CONFIG, "stop")]),
    ];
    expected
        .retain(|stage| stage.iter().all(|(machine, ..)| machine != &node || effects.iter().any(|(m, ..)| m == &node)));
    let mut main = startup(GenesysSite::One, &[GenesysSite::One]);
    expected.append(&mut main);
    check_order(reporter, "stopped and started in order", effects, &expected);
    check_connections(lab, reporter, GenesysSite::One, &GenesysSite::BOTH)?;
    wait_for_writes(writers, 5).await?;
    record_outage(reporter, "switchback to site 1", writers, started);
    for (name, writer) in writers {
        let before = writer.record().acknowledged;
        let hardened = writer::hardened(lab.genesys.instances.control(), &GenesysSite::One.instance(), name)?;
        let missing: BTreeSet<i64> = before.difference(&hardened).copied().collect();
        reporter.check(
            &format!("{name}: the switchback lost no rows"),
            missing == lost[name],
            format!("{} rows are missing, {} were lost by the failovers", missing.len(), lost[name].len()),
        );
    }
    Ok(())
}

async fn check_initial_state_restored(
    lab: &GenesysInstallation,
    reporter: &mut ScenarioReporter,
    initial: &GenesysStateSnapshot,
) -> Result<()> {
    let ended = actual_state::wait_for_snapshot(lab, initial, EVENT_TIMEOUT).await?;
    reporter.check("the initial state is restored", ended == *initial, ended.describe_difference(initial));
    let limits = lab.cluster.json(&["status", NAME])?["limits"].clone();
    reporter.check("the group has no limits", limits == Value::Array(Vec::new()), limits.to_string());
    Ok(())
}

async fn reseed(lab: &GenesysInstallation, reporter: &mut ScenarioReporter, show: RunOutputVerbosity) -> Result<()> {
    reporter.chapter("The databases of Node 1 are lost and are reseeded from Node 2");
    let name = GenesysSite::One.instance();
    lab.genesys.instances.control().change(|world| {
        let server = world.servers.get_mut(&name).expect("Node 1");
        DATABASES.iter().for_each(|database| drop(server.databases.remove(*database)));
    })?;
    let id = run(
        &lab.cluster,
        reporter,
        show,
        &["run", NAME, "reseed", "--reason", "the disks of Node 1 are new", ACCEPT_DATA_LOSS],
    )?;
    actual_state::check_replication(lab, reporter, &DATABASES, GenesysSite::One).await?;
    reporter.log(&format!("{id} has reseeded the databases"));
    Ok(())
}

async fn add_database(
    lab: &GenesysInstallation,
    reporter: &mut ScenarioReporter,
    show: RunOutputVerbosity,
) -> Result<()> {
    let mut session = lab.genesys.database(GenesysSite::One, "master").connect().await?;
    session.run(&format!("CREATE DATABASE [{ADDED_DATABASE}]")).await?;
    let databases = format!("databases={ADDED_DATABASE}");
    run(&lab.cluster, reporter, show, &["run", NAME, "add-database", "-i", &databases, "--reason", "a new database"])?;
    actual_state::check_replication(lab, reporter, &[ADDED_DATABASE], GenesysSite::Two).await?;
    let mut all = DATABASES.to_vec();
    all.push(ADDED_DATABASE);
    lab.group_file.apply_overrides(&lab.cluster, &format!("vars: {{ databases: {all:?} }}"))?;
    run(&lab.cluster, reporter, show, &["run", NAME, "start", "--reason", "a look at the new database"])?;
    Ok(())
}

fn check_primary(
    lab: &GenesysInstallation,
    reporter: &mut ScenarioReporter,
    site: GenesysSite,
    epoch: u64,
) -> Result<()> {
    let status = poll_until(EVENT_TIMEOUT, "status response", || lab.cluster.json(&["status", NAME]))?;
    let ok = status["primary"] == site.name().as_str() && status["epoch"] == epoch;
    reporter.check("primary and epoch", ok, format!("{} in epoch {}", status["primary"], status["epoch"]));
    Ok(())
}

/// A set of service starts and stops that may happen in any order relative to each other. Each is a tuple of machine,
/// service and verb (`start` or `stop`).
pub type UnorderedServiceEvents = BTreeSet<(String, String, String)>;

fn stage(effects: &[(&str, &str, &str)]) -> UnorderedServiceEvents {
    effects.iter().map(|(machine, name, verb)| (machine.to_string(), name.to_string(), verb.to_string())).collect()
}

/// Identifies a Genesys service by its machine and its name. The machine is given as a function that returns its name
/// for a site.
type GenesysServiceLocation = (fn(GenesysSite) -> String, &'static str);

/// Returns the service starts that are expected when `site` becomes active, grouped into stages in the order of the
/// vendor's procedure. Some components run at both sites. `shared` lists the sites at which those components are
/// expected to start too.
pub fn startup(site: GenesysSite, shared: &[GenesysSite]) -> Vec<UnorderedServiceEvents> {
    let (conf, backup) = (site.conf(), site.backup());
    let mut stages = vec![
        stage(&[(&conf, CONFIG, "start")]),
        stage(&[(&backup, CONFIG_BACKUP, "start"), (&conf, SCS, "start"), (&conf, MESSAGE, "start")]),
    ];
    let each = |label: &[GenesysServiceLocation]| -> UnorderedServiceEvents {
        let of = |site: &GenesysSite| -> Vec<(String, String, String)> {
            label.iter().map(|(machine, name)| (machine(*site), (*name).to_owned(), "start".to_owned())).collect()
        };
        shared.iter().flat_map(of).collect()
    };
    stages.push(each(&[(GenesysSite::apps, SITE_SCS)]));
    stages.push(each(&[(GenesysSite::apps, PROXY), (GenesysSite::backup, PROXY)]));
    stages.extend(COMPONENTS.iter().map(|(name, _)| each(&[(GenesysSite::apps, name)])));
    stages.retain(|stage| !stage.is_empty());
    stages
}

/// Checks that exactly the expected starts and stops happened, stage by stage, each once.
fn check_order(
    reporter: &mut ScenarioReporter,
    name: &str,
    effects: &[(String, String, String)],
    stages: &[UnorderedServiceEvents],
) {
    // Ignore no-ops on services that were already in the desired state.
    let done: Vec<_> = effects
        .iter()
        .filter(|(machine, name, verb)| {
            !verb.ends_with("-again") && stages.iter().flatten().any(|(m, w, _)| m == machine && w == name)
        })
        .collect();
    let mut at = 0;
    let mut ok = true;
    for stage in stages {
        let part: UnorderedServiceEvents =
            done.iter().skip(at).take(stage.len()).map(|effect| (*effect).clone()).collect();
        ok &= part == *stage;
        at += stage.len();
    }
    ok &= at == done.len();
    let details: Vec<String> = done.iter().map(|(machine, name, verb)| format!("{verb} {name}@{machine}")).collect();
    reporter.check(name, ok, details.join(", "));
}

/// Checks that proxies, Solution Control Servers and components are connected to running servers.
fn check_connections(
    lab: &GenesysInstallation,
    reporter: &mut ScenarioReporter,
    primary: GenesysSite,
    alive: &[GenesysSite],
) -> Result<()> {
    let config = lab.genesys.config(primary);
    for site in alive {
        for machine in [site.apps(), site.backup()] {
            let name = format!("the proxy of {machine} is connected to the live Configuration Server");
            let observed = poll_until(EVENT_TIMEOUT, "connection", || {
                let peer = lab.genesys.peer(&machine, PROXY).context("not connected")?;
                if peer != config {
                    bail!("connected to {peer}");
                }
                Ok(peer)
            });
            reporter.check(
                &name,
                observed.is_ok(),
                observed.map_or_else(|error| format!("{error:#}"), |peer| peer.to_string()),
            );
        }
    }
    Ok(())
}

/// Records the longest outage of any database.
fn record_outage(reporter: &mut ScenarioReporter, name: &str, writers: &WritersByDatabase, since: Instant) {
    let longest = writers.values().map(|writer| writer.outage(since)).max();
    reporter.outage(name, longest.unwrap_or_default());
}

/// Waits, concurrently for all clients, until each has the given number of further writes acknowledged.
async fn wait_for_writes(writers: &WritersByDatabase, more: usize) -> Result<()> {
    try_join_all(writers.values().map(|writer| writer.wait_for_writes(more, EVENT_TIMEOUT))).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_order_check_rejects_swapped_repeated_or_missing_service_starts() {
        let stages = startup(GenesysSite::Two, &[GenesysSite::One, GenesysSite::Two]);
        let right: Vec<_> = stages.iter().flatten().cloned().collect();
        let passes = |effects: &[(String, String, String)]| {
            let mut reporter = ScenarioReporter::new("test");
            check_order(&mut reporter, "in order", effects, &stages);
            reporter.finish()
        };
        assert!(passes(&right));
        let mut with_noop = right.clone();
        with_noop.insert(1, ("conf2".to_owned(), CONFIG.to_owned(), "start-again".to_owned()));
        assert!(passes(&with_noop), "a no-op start is ignored");
        let changed = |change: fn(&mut Vec<(String, String, String)>)| {
            let mut effects = right.clone();
            change(&mut effects);
            passes(&effects)
        };
        assert!(!changed(|effects| effects.swap(0, 1)));
        assert!(!changed(|effects| effects.push(effects[0].clone())));
        assert!(!changed(|effects| drop(effects.pop())));
    }
}
