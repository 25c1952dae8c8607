//! Reads the actual state of the SQL Server simulator, to verify Baton's results: replica roles, availability modes,
//! end-of-log LSNs, and the order of SQL requests.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use anyhow::Result;

use crate::{
    genesys::{
        GenesysInstallation, GenesysSite, SimulatedGenesys,
        site::{DATABASES, GROUP},
    },
    sqlserver::world::database::DatabaseSynchronizationState,
    story::ScenarioReporter,
};

/// Returns the current time in Unix milliseconds, the unit used in the simulated SQL Server's request log.
pub fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// A snapshot of the Genesys installation's state that a switchback must restore: replica roles, availability modes,
/// data movement and running services.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GenesysStateSnapshot {
    primaries: Vec<String>,
    modes: BTreeMap<String, String>,
    /// For each secondary replica, the state of its availability group data movement (replication).
    movement: BTreeMap<String, String>,
    running: BTreeMap<String, Vec<String>>,
}

impl GenesysStateSnapshot {
    pub fn of(world: &SimulatedGenesys) -> Result<Self> {
        let control = world.instances.control();
        let primaries = control.primaries(GROUP)?;
        let state = control.world()?;
        let members = state.groups.get(GROUP).map(|group| &group.store.members);
        let modes = members
            .into_iter()
            .flatten()
            .map(|(name, member)| (name.clone(), format!("{:?} {:?}", member.availability, member.failover)));
        let mut movement = BTreeMap::new();
        for site in GenesysSite::BOTH {
            let instance = site.instance();
            for database in DATABASES {
                let copy = state.copy(&instance, GROUP, database).and_then(|copy| copy.hadr.as_ref());
                let text = match copy {
                    None => "no copy",
                    Some(hadr) if hadr.suspended.is_some() => "suspended",
                    Some(_) if primaries == [instance.clone()] => "primary",
                    Some(hadr) if matches!(hadr.movement, DatabaseSynchronizationState::Synchronizing { .. }) => {
                        "synchronizing"
                    }
                    Some(hadr) if hadr.movement == DatabaseSynchronizationState::Synchronized => "synchronized",
                    Some(_) => "not synchronizing",
                };
                movement.insert(format!("{database} on {instance}"), text.to_owned());
            }
        }
        Ok(Self { primaries, modes: modes.collect(), movement, running: world.running() })
    }

    /// Checks the normal state: Node 1 is primary and Node 2 is an asynchronous secondary.
    pub fn check_normal(&self, reporter: &mut ScenarioReporter) {
        let follows = self.movement.iter().filter(|(copy, _)| copy.ends_with("NODE2"));
        let ok = self.primaries == ["NODE1"]
            && follows.clone().all(|(_, text)| text == "synchronizing")
            && self.modes.values().all(|mode| mode.starts_with("Asynchronous"));
        reporter.check(
            "Node 1 is primary and Node 2 is an asynchronous secondary",
            ok,
            format!("{:?} {:?}", self.primaries, self.movement),
        );
    }

    /// Returns the snapshot as a map from a label to a text value. It covers the primary, the availability modes, the
    /// replication state (data movement) and the running services.
    pub fn facts(&self) -> BTreeMap<String, String> {
        let mut facts = BTreeMap::from([("primary by SQL Server".to_owned(), self.primaries.join(", "))]);
        facts.extend(self.modes.iter().map(|(instance, mode)| (format!("mode of {instance}"), mode.clone())));
        facts.extend(self.movement.iter().map(|(copy, text)| (format!("copy of {copy}"), text.clone())));
        facts.extend(self.running.iter().map(|(machine, names)| (format!("runs on {machine}"), names.join(", "))));
        facts
    }

    pub fn describe_difference(&self, other: &Self) -> String {
        if self == other {
            let count: usize = self.running.values().map(Vec::len).sum();
            return format!("roles, modes, data movement and {count} services");
        }
        format!("{self:?}, not {other:?}")
    }
}

/// Waits until the state equals the expected one, and returns it. On timeout, returns the last state.
pub async fn wait_for_snapshot(
    lab: &GenesysInstallation,
    expected: &GenesysStateSnapshot,
    timeout: Duration,
) -> Result<GenesysStateSnapshot> {
    let started = Instant::now();
    loop {
        let observed = GenesysStateSnapshot::of(&lab.genesys)?;
        if observed == *expected || started.elapsed() > timeout {
            return Ok(observed);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// A snapshot of the end-of-log LSN and last commit time of each database.
#[derive(Debug, Clone)]
pub struct EndOfLogLsnsByDatabase(pub BTreeMap<String, OldAndNewPrimaryLogPositions>);

#[derive(Debug, Clone)]
pub struct OldAndNewPrimaryLogPositions {
    /// The end-of-log LSN on the old primary (Node 1). SQL Server's system views show an LSN either as a log block id
    /// or as a record number, so this holds both forms.
    pub old: (i128, i128),
    pub target: (i128, i128),
    /// The time of the last commit on the old primary (Node 1), in Unix milliseconds.
    pub old_commit_ms: i64,
    pub target_commit_ms: i64,
}

impl EndOfLogLsnsByDatabase {
    pub fn of(world: &SimulatedGenesys) -> Result<Self> {
        let state = world.instances.control().world()?;
        let mut ends = BTreeMap::new();
        for name in DATABASES {
            let side = |site: GenesysSite| {
                let copy = state.copy(&site.instance(), GROUP, name).expect("a copy at each site");
                let commit = state.log_of(copy).last_commit(copy.fork, copy.end).map_or(0, |(_, at)| at);
                ((copy.end.block(), copy.end.record()), commit)
            };
            let ((old, old_commit_ms), (target, target_commit_ms)) = (side(GenesysSite::One), side(GenesysSite::Two));
            ends.insert(name.to_owned(), OldAndNewPrimaryLogPositions { old, target, old_commit_ms, target_commit_ms });
        }
        Ok(Self(ends))
    }
}

/// Checks that the switchback's SQL statements reached the two SQL Server instances in the expected order.
pub fn check_switchback_order(lab: &GenesysInstallation, reporter: &mut ScenarioReporter, since: i64) {
    let request_times = |site: GenesysSite, text: &str| {
        let all = lab.genesys.instances.requests_containing(&site.instance(), text);
        all.into_iter().filter(|request| request.at >= since).map(|request| request.at).collect::<Vec<i64>>()
    };
    let backups = request_times(GenesysSite::Two, "BACKUP DATABASE");
    let stages = [
        ("resume", request_times(GenesysSite::One, "SET HADR RESUME")),
        ("back up", backups.clone()),
        ("synchronous", request_times(GenesysSite::Two, "AVAILABILITY_MODE = SYNCHRONOUS_COMMIT")),
        ("fail over", request_times(GenesysSite::One, "] FAILOVER")),
        ("asynchronous", request_times(GenesysSite::One, "AVAILABILITY_MODE = ASYNCHRONOUS_COMMIT")),
    ];
    let mut last = since;
    let mut ok = backups.len() == DATABASES.len();
    let mut text = Vec::new();
    for (stage, times) in &stages {
        // Every stage must have run, except "resume". Replication (data movement) needs no resuming if it is already
        // running, for example after the databases were reseeded.
        let missing = times.is_empty() && *stage != "resume";
        ok &= !missing && times.iter().all(|at| *at >= last);
        last = times.iter().copied().max().unwrap_or(last);
        text.push(format!("{stage} {}×", times.len()));
    }
    reporter.check("SQL Server received the statements in order", ok, text.join(", "));
    let forced: usize = GenesysSite::BOTH.iter().map(|site| request_times(*site, "FORCE_FAILOVER").len()).sum();
    reporter.check("no forced failover was used", forced == 0, format!("FORCE was sent {forced} times"));
}

/// Checks in the simulator's state that the replicas are synchronizing with the primary.
pub async fn check_replication(
    lab: &GenesysInstallation,
    reporter: &mut ScenarioReporter,
    databases: &[&str],
    at: GenesysSite,
) -> Result<()> {
    let world = lab.genesys.instances.control().world()?;
    for database in databases {
        let copy = world.copy(&at.instance(), GROUP, database);
        let hadr = copy.and_then(|copy| copy.hadr.as_ref());
        let ok = hadr.is_some_and(|hadr| {
            hadr.suspended.is_none()
                && matches!(
                    hadr.movement,
                    DatabaseSynchronizationState::Synchronizing { .. } | DatabaseSynchronizationState::Synchronized
                )
        });
        let observed = hadr.map_or_else(|| "no copy".to_owned(), |hadr| format!("{:?}", hadr.movement));
        reporter.check(&format!("{database} is replicating to {}", at.instance()), ok, observed);
    }
    Ok(())
}
