//! Table tests of availability group states and the expected decisions.

use super::{super::state::*, *};
use crate::client::{SqlServerColumnValue, SqlServerRow};

mod clusterless;

const DATABASES: [&str; 2] = ["db1", "db2"];

type ReplicaStateModifier = Box<dyn Fn(&mut AvailabilityReplicaState)>;

/// Builds a healthy availability group: S1 is primary, S2 synchronous and S3 asynchronous. The action targets S2.
struct AvailabilityGroupFixture {
    cluster: AvailabilityGroupClusterType,
    unreachable: Vec<&'static str>,
    change: Vec<ReplicaStateModifier>,
    target: &'static str,
}

fn wsfc() -> AvailabilityGroupFixture {
    let cluster = AvailabilityGroupClusterType::Wsfc;
    AvailabilityGroupFixture { cluster, unreachable: Vec::new(), change: Vec::new(), target: "S2" }
}

fn pacemaker() -> AvailabilityGroupFixture {
    wsfc().cluster(AvailabilityGroupClusterType::External)
}

fn clusterless() -> AvailabilityGroupFixture {
    wsfc().cluster(AvailabilityGroupClusterType::None)
}

impl AvailabilityGroupFixture {
    fn cluster(mut self, cluster: AvailabilityGroupClusterType) -> Self {
        self.cluster = cluster;
        self
    }
    fn target(mut self, name: &'static str) -> Self {
        self.target = name;
        self
    }
    fn unreachable(mut self, name: &'static str) -> Self {
        self.unreachable.push(name);
        self
    }
    fn with(mut self, name: &'static str, change: impl Fn(&mut AvailabilityReplicaState) + 'static) -> Self {
        self.change.push(Box::new(move |replica| {
            if replica.name == name {
                change(replica);
            }
        }));
        self
    }
    /// Applies the same change to the reported state of all three replicas.
    fn with_all(self, change: fn(&mut AvailabilityReplicaState)) -> Self {
        ["S1", "S2", "S3"].into_iter().fold(self, |fixture, name| fixture.with(name, change))
    }
    /// Simulates a failed primary: S1 is unreachable, and both secondaries report that they are disconnected.
    fn without_primary(self) -> Self {
        let disconnect = |replica: &mut AvailabilityReplicaState| {
            replica.connected = Some(false);
            for copy in replica.copies.iter_mut() {
                copy.synchronization = Some(DatabaseSynchronizationState::NotSynchronizing);
            }
        };
        self.unreachable("S1").with("S2", disconnect).with("S3", disconnect)
    }

    fn state(&self) -> AvailabilityGroupState {
        let mut names = vec!["S1", "S2", "S3"];
        names.sort_by_key(|name| *name != self.target);
        let reports = names.into_iter().map(|name| {
            let reports = if self.unreachable.contains(&name) {
                ReplicaStateQueryResult::Unreachable(Fault::new(
                    "BTN-0601",
                    format!("cannot connect to {name}"),
                    "start it",
                ))
            } else {
                let mut replica = replica(name, self.cluster);
                for change in &self.change {
                    change(&mut replica);
                }
                ReplicaStateQueryResult::Reported(Box::new(replica))
            };
            (name.to_owned(), reports)
        });
        AvailabilityGroupState { group: "ag1".to_owned(), reports: reports.collect() }
    }
}

fn movement(name: &str) -> DatabaseSynchronizationState {
    if name == "S3" { DatabaseSynchronizationState::Synchronizing } else { DatabaseSynchronizationState::Synchronized }
}

fn copy(replica: &str, database: &str, local: bool) -> DatabaseReplicaState {
    DatabaseReplicaState {
        database: database.to_owned(),
        replica: replica.to_owned(),
        local,
        synchronization: Some(movement(replica)),
        suspended: Some(false),
        reason: None,
        state: Some("ONLINE"),
        hardened: Some(200),
        end_of_log: Some(200),
        recovery: None,
        last_commit: None,
        last_commit_lsn: None,
        send_queue_kb: Some(0),
        send_rate_kb: Some(0),
        redo_queue_kb: Some(0),
    }
}

fn replica(name: &str, cluster: AvailabilityGroupClusterType) -> AvailabilityReplicaState {
    let visible: &[&str] = if name == "S1" { &["S1", "S2", "S3"] } else { &[name] };
    let copies = visible.iter().flat_map(|of| DATABASES.map(|database| copy(of, database, *of == name)));
    let memberships = ["S1", "S2", "S3"].iter().flat_map(|of| {
        DATABASES.map(|database| DatabaseReplicaClusterState {
            database: database.to_owned(),
            replica: (*of).to_owned(),
            ready: Some(*of != "S3"),
            joined: Some(true),
        })
    });
    let mode = |name: &str| {
        let availability =
            if name == "S3" { ReplicaAvailabilityMode::Asynchronous } else { ReplicaAvailabilityMode::Synchronous };
        (
            name.to_owned(),
            AvailabilityReplicaModes { availability: Some(availability), failover: Some(ReplicaFailoverMode::Manual) },
        )
    };
    AvailabilityReplicaState {
        name: name.to_owned(),
        cluster,
        role: if name == "S1" { AvailabilityReplicaRole::Primary } else { AvailabilityReplicaRole::Secondary },
        operation: Some(ReplicaOperationalState::Online),
        connected: Some(true),
        health: Some("HEALTHY"),
        primary: Some("S1".to_owned()),
        modes: ["S1", "S2", "S3"].map(mode).into_iter().collect(),
        databases: DATABASES.map(str::to_owned).to_vec(),
        hidden_name_count: 0,
        required_secondaries: Some(0),
        copies: copies.collect(),
        memberships: memberships.collect(),
    }
}

fn suspend(reason: &'static str) -> impl Fn(&mut AvailabilityReplicaState) {
    move |replica| {
        for copy in replica.copies.iter_mut().filter(|copy| copy.database == "db2" && copy.local) {
            copy.suspended = Some(true);
            copy.reason = Some(reason.to_owned());
            copy.synchronization = Some(DatabaseSynchronizationState::NotSynchronizing);
        }
    }
}

fn clear_databases(replica: &mut AvailabilityReplicaState) {
    replica.databases.clear();
    replica.copies.clear();
    replica.memberships.clear();
}

fn hide_database_names(replica: &mut AvailabilityReplicaState) {
    clear_databases(replica);
    replica.hidden_name_count = 2;
}

fn promote(replica: &mut AvailabilityReplicaState) {
    replica.role = AvailabilityReplicaRole::Primary;
}

fn demote(replica: &mut AvailabilityReplicaState) {
    replica.role = AvailabilityReplicaRole::Secondary;
}

/// Formats a failover decision as a short label for the test tables, such as `ready S1>S2` or `refused BTN-0630`. The
/// label `there` means complete, `between` means in progress, and `not` means not ready.
fn decision_label(verdict: Result<AvailabilityGroupFailoverStatus, Fault>) -> String {
    match verdict {
        Ok(AvailabilityGroupFailoverStatus::Ready(start)) => {
            format!("ready {}>{}", start.from.unwrap_or_else(|| "-".to_owned()), start.target)
        }
        Ok(AvailabilityGroupFailoverStatus::Complete(_)) => "there".to_owned(),
        Ok(AvailabilityGroupFailoverStatus::InProgress(_)) => "between".to_owned(),
        Ok(AvailabilityGroupFailoverStatus::Behind(fault)) => format!("behind {}", fault.code),
        Ok(AvailabilityGroupFailoverStatus::NotReady(fault)) => format!("not {}", fault.code),
        Err(fault) => format!("refused {}", fault.code),
    }
}

#[test]
fn planned_failover_is_allowed_only_without_data_loss() {
    let pending = |replica: &mut AvailabilityReplicaState| {
        replica.role = AvailabilityReplicaRole::Resolving;
        replica.operation = Some(ReplicaOperationalState::PendingFailover);
    };
    let recovering = |replica: &mut AvailabilityReplicaState| {
        promote(replica);
        replica.copies[0].state = Some("RECOVERING");
    };
    let stale = |replica: &mut AvailabilityReplicaState| {
        replica.memberships.iter_mut().filter(|one| one.replica == "S2").for_each(|one| one.ready = Some(false));
    };
    let report_behind = |replica: &mut AvailabilityReplicaState| {
        replica
            .copies
            .iter_mut()
            .filter(|copy| copy.replica == "S2")
            .for_each(|copy| copy.synchronization = Some(DatabaseSynchronizationState::Synchronizing));
    };
    let suspect = |replica: &mut AvailabilityReplicaState| {
        replica.copies[0].state = Some("SUSPECT");
        replica.copies[0].synchronization = Some(DatabaseSynchronizationState::NotSynchronizing);
    };
    let reported_suspended = |replica: &mut AvailabilityReplicaState| {
        replica.copies.iter_mut().filter(|copy| copy.replica == "S2").for_each(|copy| copy.suspended = Some(true));
    };
    let started = |replica: &mut AvailabilityReplicaState| {
        replica.copies[0].state = Some("RECOVERY_PENDING");
        replica.copies[0].synchronization = Some(DatabaseSynchronizationState::NotSynchronizing);
    };
    let new_session = |replica: &mut AvailabilityReplicaState| {
        replica.copies[0].synchronization = Some(DatabaseSynchronizationState::NotSynchronizing)
    };
    let asynchronous = |replica: &mut AvailabilityReplicaState| {
        replica.modes.get_mut("S1").expect("S1").availability = Some(ReplicaAvailabilityMode::Asynchronous);
    };
    let table: Vec<(&str, AvailabilityGroupFixture, &str)> = vec![
        ("all is well", wsfc(), "ready S1>S2"),
        ("Pacemaker's", pacemaker(), "refused BTN-0641"),
        ("only we cannot reach the primary", wsfc().unreachable("S1"), "ready ->S2"),
        ("Pacemaker's is dead", pacemaker().without_primary(), "refused BTN-0641"),
        ("Pacemaker has moved it", pacemaker().target("S1"), "there"),
        ("cluster type none", clusterless(), "ready S1>S2"),
        ("cluster type none without its primary", clusterless().without_primary(), "refused BTN-0634"),
        ("the primary itself", wsfc().target("S1"), "there"),
        ("cluster type none and primary already", clusterless().target("S1"), "there"),
        ("an asynchronous target", wsfc().target("S3"), "not BTN-0633"),
        ("an asynchronous primary", wsfc().with("S1", asynchronous), "not BTN-0633"),
        ("a suspended copy", wsfc().with("S2", suspend("SUSPEND_FROM_USER")), "not BTN-0633"),
        ("the primary reports lag", wsfc().with("S1", report_behind), "behind BTN-0633"),
        ("its session is new", wsfc().with("S2", new_session), "behind BTN-0633"),
        ("the cluster has not heard of it yet", wsfc().with("S1", stale), "behind BTN-0633"),
        ("suspect", wsfc().with("S2", suspect), "not BTN-0633"),
        ("its instance has just started", wsfc().with("S2", started), "behind BTN-0633"),
        ("only the primary reports the suspension", wsfc().with("S1", reported_suspended), "not BTN-0633"),
        (
            "lagging, with an asynchronous primary",
            wsfc().with("S1", report_behind).with("S1", asynchronous),
            "not BTN-0633",
        ),
        (
            "behind, and another copy is suspended",
            wsfc().with("S1", report_behind).with("S2", suspend("SUSPEND_FROM_USER")),
            "not BTN-0633",
        ),
        ("a copy that has not joined", wsfc().with("S2", |replica| replica.copies.clear()), "not BTN-0633"),
        ("a group without databases", wsfc().with_all(clear_databases), "not BTN-0617"),
        ("database names are hidden", wsfc().with_all(hide_database_names), "not BTN-0631"),
        ("two primaries", wsfc().with("S2", promote), "refused BTN-0630"),
        ("two other primaries", wsfc().with("S3", promote), "refused BTN-0630"),
        ("a dead primary, ready copies", wsfc().without_primary(), "ready ->S2"),
        ("a dead primary, stale copies", wsfc().without_primary().with("S2", stale), "not BTN-0633"),
        ("unreachable target", wsfc().unreachable("S2"), "refused BTN-0601"),
        ("under way", wsfc().with("S1", demote).with("S2", pending), "between"),
        ("databases still recovering", wsfc().with("S1", demote).with("S2", recovering), "between"),
    ];
    for (name, fixture, expected) in table {
        assert_eq!(decision_label(decide_planned_failover(&fixture.state())), expected, "{name}");
    }
}

#[test]
fn forced_failover_is_refused_when_unnecessary_or_unsafe() {
    let broken = |movement: DatabaseSynchronizationState| {
        move |replica: &mut AvailabilityReplicaState| replica.copies[0].synchronization = Some(movement)
    };
    let suspect = |replica: &mut AvailabilityReplicaState| replica.copies[0].state = Some("SUSPECT");
    let pending = |replica: &mut AvailabilityReplicaState| replica.copies[0].state = Some("RECOVERY_PENDING");
    let follow = |replica: &mut AvailabilityReplicaState| replica.connected = Some(true);
    let leave = |replica: &mut AvailabilityReplicaState| replica.copies.retain(|copy| copy.database != "db2");
    let unreachable = wsfc().unreachable("S1");
    let table: Vec<(&str, AvailabilityGroupFixture, &str)> = vec![
        ("a planned one works", wsfc(), "refused BTN-0638"),
        ("the primary answers, the target lags", wsfc().target("S3"), "refused BTN-0639"),
        ("the primary answers, cluster type none", clusterless(), "refused BTN-0639"),
        ("only we cannot reach the primary, synchronized", unreachable, "not BTN-0638"),
        ("only we cannot reach the primary, lagging", wsfc().unreachable("S1").target("S3"), "not BTN-0639"),
        (
            "only we cannot reach it, none",
            wsfc().unreachable("S1").cluster(AvailabilityGroupClusterType::None),
            "not BTN-0639",
        ),
        ("a dead primary", wsfc().without_primary(), "ready ->S2"),
        ("a dead primary, asynchronous target", wsfc().without_primary().target("S3"), "ready ->S3"),
        ("a dead primary, none", wsfc().without_primary().cluster(AvailabilityGroupClusterType::None), "ready ->S2"),
        ("a primary that another one still follows", wsfc().without_primary().with("S3", follow), "not BTN-0639"),
        ("the same, lagging", wsfc().without_primary().target("S3").with("S2", follow), "not BTN-0639"),
        (
            "initializing",
            wsfc().without_primary().with("S2", broken(DatabaseSynchronizationState::Initializing)),
            "refused BTN-0640",
        ),
        (
            "reverting",
            wsfc().without_primary().with("S2", broken(DatabaseSynchronizationState::Reverting)),
            "refused BTN-0640",
        ),
        ("suspect", wsfc().without_primary().with("S2", suspect), "refused BTN-0640"),
        ("one database not joined", wsfc().without_primary().with("S2", leave), "ready ->S2"),
        ("primary without that database", wsfc().unreachable("S1").with("S2", leave).with("S2", promote), "there"),
        ("no database joined", wsfc().without_primary().with("S2", |one| one.copies.clear()), "refused BTN-0649"),
        ("never opened since it started", wsfc().without_primary().with("S2", pending), "ready ->S2"),
        ("two primaries", wsfc().with("S3", promote), "refused BTN-0630"),
        (
            "a dead primary, Pacemaker's",
            wsfc().without_primary().cluster(AvailabilityGroupClusterType::External),
            "refused BTN-0641",
        ),
        ("primary already", wsfc().unreachable("S1").with("S2", promote), "there"),
        ("another one took over", wsfc().unreachable("S1").with("S3", promote), "refused BTN-0639"),
    ];
    for (name, fixture, expected) in table {
        assert_eq!(decision_label(decide_forced_failover(&fixture.state())), expected, "{name}");
    }
}

#[test]
fn cluster_type_none_demotes_primary_only_if_target_is_synchronized() {
    let lagging = |replica: &mut AvailabilityReplicaState| {
        replica.copies[0].synchronization = Some(DatabaseSynchronizationState::Synchronizing)
    };
    let table: Vec<(&str, AvailabilityGroupFixture, Option<&str>)> = vec![
        ("synchronized", clusterless(), Some("S1")),
        ("behind", clusterless().with("S2", lagging), None),
        ("asynchronous", clusterless().target("S3"), None),
        ("without databases", clusterless().with_all(clear_databases), None),
        ("the primary itself", clusterless().target("S1"), None),
        ("a dead primary", clusterless().without_primary(), None),
        ("a primary that only we cannot ask", clusterless().unreachable("S1"), None),
        ("two primaries", clusterless().with("S3", promote), None),
        ("a cluster's", wsfc(), None),
        ("Pacemaker's", pacemaker(), None),
    ];
    for (name, fixture, expected) in table {
        assert_eq!(demotable_primary(&fixture.state()).map(|old| old.name.as_str()), expected, "{name}");
    }
}

#[test]
fn commits_block_when_too_few_secondaries_are_synchronized() {
    let wait_for =
        |number: i64| move |replica: &mut AvailabilityReplicaState| replica.required_secondaries = Some(number);
    let alone = |replica: &mut AvailabilityReplicaState| {
        replica.copies.iter_mut().filter(|copy| !copy.local).for_each(|copy| copy.suspended = Some(true));
        replica
            .copies
            .iter_mut()
            .for_each(|copy| copy.synchronization = Some(DatabaseSynchronizationState::NotSynchronizing));
    };
    let table: Vec<(&str, AvailabilityGroupFixture, Option<i64>)> = vec![
        ("none required", wsfc().with("S1", alone), None),
        ("one required, one synchronized", wsfc().with("S1", wait_for(1)), None),
        ("two required, one synchronized", wsfc().with("S1", wait_for(2)), Some(2)),
        ("one required, none synchronized", wsfc().with("S1", wait_for(1)).with("S1", alone), Some(1)),
        ("before 2017", wsfc().with("S1", |replica| replica.required_secondaries = None).with("S1", alone), None),
    ];
    for (name, fixture, expected) in table {
        assert_eq!(fixture.state().primary().and_then(blocking_requirement), expected, "{name}");
    }
}

/// Database names are read from two system views, because the login may be allowed to see only one of them. The query
/// cannot join the views by database name, because their collations may differ.
#[test]
fn database_names_are_read_from_whichever_system_view_is_visible() {
    let row = |cells: &[(&str, &str)]| {
        SqlServerRow(
            cells
                .iter()
                .map(|(name, text)| ((*name).to_owned(), SqlServerColumnValue::Text((*text).to_owned())))
                .collect(),
        )
    };
    let copy = |column: &str, database: &str| row(&[("replica_server_name", "S1"), (column, database)]);
    let views = HadrSystemViewRows {
        own: vec![row(&[("replica_server_name", "S1")])],
        modes: Vec::new(),
        databases: Vec::new(),
        copies: vec![copy("database_name", "db1"), copy("listed_name", "db2"), copy("drs", "db3")],
        memberships: Vec::new(),
    };
    let parsed = views.read().expect("it has a replica");
    assert_eq!((parsed.databases, parsed.hidden_name_count), (vec!["db1".to_owned(), "db2".to_owned()], 1));
}

#[test]
fn failover_completes_only_when_reachable_replicas_agree() {
    let resolving = |replica: &mut AvailabilityReplicaState| replica.role = AvailabilityReplicaRole::Resolving;
    let opening = |replica: &mut AvailabilityReplicaState| {
        promote(replica);
        replica.operation = Some(ReplicaOperationalState::Pending);
    };
    let swapped = || wsfc().with("S1", demote).with("S2", promote);
    let table: Vec<(&str, AvailabilityGroupFixture, &str)> = vec![
        ("as before", wsfc(), "untouched"),
        ("the old one is going", wsfc().with("S1", resolving), "coming"),
        ("nobody is primary any more", wsfc().with("S1", demote), "coming"),
        ("both, for a moment", wsfc().with("S2", promote), "coming"),
        ("not open yet", wsfc().with("S1", demote).with("S2", opening), "coming"),
        ("done", swapped(), "there"),
        ("done, and the old one is gone", wsfc().unreachable("S1").with("S2", promote), "there"),
        ("done, and the old one is resolving", wsfc().with("S1", resolving).with("S2", promote), "coming"),
        ("a third one says so too", swapped().with("S3", promote), "coming"),
        ("the target cannot be asked", wsfc().unreachable("S2"), "coming"),
        ("the old one is gone, nothing came", wsfc().unreachable("S1"), "untouched"),
    ];
    for (name, fixture, expected) in table {
        let label = match state_after_statement(&fixture.state(), "S2", Some("S1")) {
            FailoverStatementOutcome::Complete(_) => "there",
            FailoverStatementOutcome::InProgress(_) => "coming",
            FailoverStatementOutcome::Unchanged(_) => "untouched",
        };
        assert_eq!(label, expected, "{name}");
    }
}

#[test]
fn split_brain_error_reports_both_primaries() {
    let state = wsfc().with("S2", promote).state();
    let fault = check_no_split_brain(&state).expect_err("two primaries");
    assert!(fault.message.contains("S1") && fault.message.contains("S2"), "{fault}");
    for code in [
        decide_planned_failover(&state).expect_err("stopped").code,
        decide_forced_failover(&state).expect_err("stopped").code,
        check_synchronization(&state, true).expect_err("stopped").code,
        select_databases(&state, &[]).expect_err("stopped").code,
        suspended_databases(&state, &[]).expect_err("stopped").code,
    ] {
        assert_eq!(code, "BTN-0630");
    }
    assert_eq!(check_no_split_brain(&wsfc().state()), Ok(()));
}

#[test]
fn synchronization_wait_fails_fast_when_replica_cannot_catch_up() {
    let behind = |replica: &mut AvailabilityReplicaState| {
        for copy in replica.copies.iter_mut().filter(|copy| copy.replica == "S2") {
            copy.synchronization = Some(DatabaseSynchronizationState::Synchronizing);
            copy.send_queue_kb = Some(if copy.database == "db1" { 10 } else { 4000 });
            copy.send_rate_kb = Some(100);
        }
    };
    let unready =
        |replica: &mut AvailabilityReplicaState| replica.memberships.iter_mut().for_each(|one| one.ready = Some(false));
    let table: Vec<(&str, AvailabilityGroupFixture, bool, &str)> = vec![
        ("synchronized", wsfc(), true, "holds"),
        ("synchronizing is enough", wsfc().target("S3"), false, "holds"),
        ("asynchronous never is", wsfc().target("S3"), true, "never"),
        ("the primary itself", wsfc().target("S1"), true, "holds"),
        ("behind", wsfc().with("S1", behind), true, "waits Some(4000) Some(100)"),
        ("behind, by the copy's own word", wsfc().with("S2", behind), true, "waits Some(0) Some(0)"),
        ("not ready by the cluster's store", wsfc().with("S1", unready), true, "waits None None"),
        ("suspended", wsfc().with("S2", suspend("SUSPEND_FROM_USER")), false, "never"),
        ("no primary", wsfc().without_primary(), true, "waits None None"),
        (
            "not joined on the primary",
            wsfc().with("S1", |replica| {
                replica.copies.clear();
                replica.memberships.iter_mut().for_each(|membership| membership.joined = Some(false));
            }),
            false,
            "never",
        ),
        ("not joined", wsfc().with("S2", |replica| replica.copies.clear()), true, "waits None None"),
    ];
    for (name, fixture, strict, expected) in table {
        let label = match check_synchronization(&fixture.state(), strict).expect("one primary") {
            ReplicaSynchronizationProgress::Reached(_) => "holds".to_owned(),
            ReplicaSynchronizationProgress::CatchingUp { behind_kb, rate_kb, .. } => {
                format!("waits {behind_kb:?} {rate_kb:?}")
            }
            ReplicaSynchronizationProgress::Blocked(_) => "never".to_owned(),
        };
        assert_eq!(label, expected, "{name}");
    }
}

/// A read query can block redo on a secondary for hours while the replica still reports SYNCHRONIZED. The resulting
/// redo queue would delay a failover.
#[test]
fn large_redo_queue_is_reported_before_failover() {
    let note = |kb: i64| {
        let queue = move |replica: &mut AvailabilityReplicaState| {
            replica.copies.iter_mut().for_each(|copy| copy.redo_queue_kb = Some(kb));
        };
        match check_synchronization(&wsfc().with("S2", queue).state(), true) {
            Ok(ReplicaSynchronizationProgress::Reached(note)) => note,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(note(3 << 20), "S2: db1, db2 synchronized; a failover would wait for redo of 6 GB of log");
    assert_eq!(note(1000), "S2: db1, db2 synchronized");
}

#[test]
fn synchronization_check_fails_when_databases_are_missing_or_hidden() {
    let code = |change: fn(&mut AvailabilityReplicaState)| {
        check_synchronization(&wsfc().with_all(change).state(), true).expect_err("not known").code
    };
    assert_eq!([code(clear_databases), code(hide_database_names)], ["BTN-0617", "BTN-0631"]);
}

#[test]
fn resuming_secondary_discards_its_log_past_the_primary_recovery_lsn() {
    let recovered = |lsn: u128| {
        move |replica: &mut AvailabilityReplicaState| {
            replica.copies.iter_mut().filter(|copy| copy.local).for_each(|copy| copy.recovery = Some(lsn))
        }
    };
    let one = |fixture: AvailabilityGroupFixture| {
        let paused = suspended_databases(&fixture.state(), &[]).expect("one primary");
        assert_eq!(paused.len(), 1, "{paused:?}");
        assert_eq!(paused[0].database, "db2");
        paused[0].discarded.clone()
    };
    let partner = || wsfc().with("S2", suspend("SUSPEND_FROM_PARTNER"));
    let user = || wsfc().with("S2", suspend("SUSPEND_FROM_USER"));
    assert_eq!(one(partner().with("S1", recovered(150))), LogDiscardedOnResume::Log { above: 150, until: 200 });
    assert_eq!(one(partner().with("S1", recovered(200))), LogDiscardedOnResume::Nothing);
    assert!(matches!(one(partner()), LogDiscardedOnResume::Unknown(_)), "the primary gave no recovery point");
    assert_eq!(one(user().with("S1", recovered(300))), LogDiscardedOnResume::Nothing);
    assert!(
        matches!(one(user().with("S1", recovered(150))), LogDiscardedOnResume::Unknown(_)),
        "its log may be the primary's own"
    );
    assert!(matches!(one(partner().unreachable("S1")), LogDiscardedOnResume::Unknown(_)), "no primary to compare with");
    assert_eq!(suspended_databases(&wsfc().state(), &[]).expect("none").len(), 0);
    assert_eq!(suspended_databases(&partner().state(), &["db1".to_owned()]).expect("none of these").len(), 0);
    assert_eq!(suspended_databases(&partner().state(), &["dbX".to_owned()]).expect_err("unknown").code, "BTN-0642");
}

#[test]
fn suspended_database_list_merges_primary_and_secondary_reports() {
    let reported = |replica: &mut AvailabilityReplicaState| {
        for copy in replica.copies.iter_mut().filter(|copy| copy.replica == "S3" && copy.database == "db1") {
            copy.suspended = Some(true);
        }
    };
    let state = wsfc().with("S2", suspend("SUSPEND_FROM_USER")).with("S1", reported).unreachable("S3").state();
    let names: Vec<(String, String)> =
        state.suspended().into_iter().map(|(replica, database, _)| (replica, database)).collect();
    assert_eq!(names, [("S2".to_owned(), "db2".to_owned()), ("S3".to_owned(), "db1".to_owned())]);
}

#[test]
fn states_are_read_from_descriptions_when_numbers_differ() {
    let row = |columns: &[(&str, &str)]| {
        let number = |name: &str| (name.to_owned(), SqlServerColumnValue::Int(2));
        let text = |name: &str, value: &str| (format!("{name}_desc"), SqlServerColumnValue::Text(value.to_owned()));
        let mut cells: Vec<_> = columns.iter().flat_map(|(name, value)| [number(name), text(name, value)]).collect();
        for name in ["replica_server_name", "database_name"] {
            cells.push((name.to_owned(), SqlServerColumnValue::Text("S1".to_owned())));
        }
        vec![SqlServerRow(cells)]
    };
    let views = HadrSystemViewRows {
        own: row(&[
            ("cluster_type", "none"),
            ("role", "PRIMARY"),
            ("operational_state", "PENDING"),
            ("connected_state", "CONNECTED"),
            ("synchronization_health", "NOT_HEALTHY"),
        ]),
        modes: row(&[("availability_mode", "SYNCHRONOUS_COMMIT"), ("failover_mode", "MANUAL")]),
        databases: Vec::new(),
        copies: row(&[("synchronization_state", "NOT SYNCHRONIZING"), ("database_state", "SUSPECT")]),
        memberships: Vec::new(),
    };
    let replica = views.read().expect("it has a replica");
    assert_eq!((replica.cluster.description(), replica.describe_role().as_str()), ("NONE", "PRIMARY, PENDING"));
    assert_eq!((replica.connected, replica.health), (Some(true), Some("NOT_HEALTHY")));
    let modes = replica.mode("S1").expect("its modes");
    assert_eq!(modes.availability, Some(ReplicaAvailabilityMode::Synchronous));
    assert_eq!(modes.failover, Some(ReplicaFailoverMode::Manual));
    assert_eq!(replica.copies[0].describe(), "S1 NOT SYNCHRONIZING, SUSPECT");
}
