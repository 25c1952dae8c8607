//! Property tests: invariants hold under random sequences of statements, kills, partitions, quorum loss and elapsed
//! time, and no input makes the parser panic.

use std::collections::BTreeMap;

use baton_sqlserver::control::SqlServerSimulationBuilder;
use baton_sqlserver::control::in_process::InProcessSqlServerSimulator;
use baton_sqlserver::sql::parse;
use baton_sqlserver::world::database::DatabaseSynchronizationState;
use baton_sqlserver::world::group::{AvailabilityGroupClusterType, ReplicaAvailabilityMode, ReplicaRole};
use baton_sqlserver::world::{InstanceProcessState, SimulationState, SqlServerBehaviorAssumptions};
use proptest::prelude::*;

use crate::rules::{NOW, three_replica_builder};

const INSTANCES: [&str; 3] = ["S1", "S2", "S3"];
const DATABASES: [&str; 2] = ["db1", "db2"];

#[derive(Debug, Clone)]
enum RandomClusterEvent {
    AdvanceTime(i64),
    Kill(usize),
    Start(usize),
    Hang(usize),
    Cut(usize, usize),
    Heal(usize, usize),
    Quorum(bool),
    FailOver(usize),
    Force(usize),
    Offline(usize),
    BecomeSecondary(usize),
    Suspend(usize, usize),
    Resume(usize, usize),
    Mode(usize, bool),
    Insert(usize, usize),
    SendLimit(usize, Option<u32>),
}

fn any_event() -> impl Strategy<Value = RandomClusterEvent> {
    let instance = 0..3_usize;
    let database = 0..2_usize;
    prop_oneof![
        6 => (1..3000_i64).prop_map(RandomClusterEvent::AdvanceTime),
        1 => instance.clone().prop_map(RandomClusterEvent::Kill),
        3 => instance.clone().prop_map(RandomClusterEvent::Start),
        1 => instance.clone().prop_map(RandomClusterEvent::Hang),
        1 => (instance.clone(), instance.clone()).prop_map(|(a, b)| RandomClusterEvent::Cut(a, b)),
        2 => (instance.clone(), instance.clone()).prop_map(|(a, b)| RandomClusterEvent::Heal(a, b)),
        1 => any::<bool>().prop_map(RandomClusterEvent::Quorum),
        3 => instance.clone().prop_map(RandomClusterEvent::FailOver),
        1 => instance.clone().prop_map(RandomClusterEvent::Force),
        1 => instance.clone().prop_map(RandomClusterEvent::Offline),
        1 => instance.clone().prop_map(RandomClusterEvent::BecomeSecondary),
        1 => (instance.clone(), database.clone()).prop_map(|(a, b)| RandomClusterEvent::Suspend(a, b)),
        3 => (instance.clone(), database.clone()).prop_map(|(a, b)| RandomClusterEvent::Resume(a, b)),
        2 => (instance.clone(), any::<bool>()).prop_map(|(a, b)| RandomClusterEvent::Mode(a, b)),
        5 => (instance.clone(), database).prop_map(|(a, b)| RandomClusterEvent::Insert(a, b)),
        1 => (instance, proptest::option::of(0..50_u32)).prop_map(|(a, b)| RandomClusterEvent::SendLimit(a, b)),
    ]
}

fn outage_event() -> impl Strategy<Value = RandomClusterEvent> {
    let instance = 0..2_usize;
    prop_oneof![
        4 => (1..1500_i64).prop_map(RandomClusterEvent::AdvanceTime),
        2 => instance.clone().prop_map(RandomClusterEvent::Kill),
        3 => instance.clone().prop_map(RandomClusterEvent::Start),
        1 => instance.clone().prop_map(RandomClusterEvent::Hang),
        3 => Just(RandomClusterEvent::Cut(0, 1)),
        1 => Just(RandomClusterEvent::Heal(0, 1)),
        2 => instance.clone().prop_map(RandomClusterEvent::FailOver),
        6 => (instance, 0..2_usize).prop_map(|(at, database)| RandomClusterEvent::Insert(at, database)),
    ]
}

fn build_simulator(
    cluster: AvailabilityGroupClusterType,
    seed: u64,
    doubts: SqlServerBehaviorAssumptions,
) -> InProcessSqlServerSimulator {
    let mut simulator = InProcessSqlServerSimulator::new(three_replica_builder(cluster, doubts).seed(seed).build(NOW));
    simulator.world.options.load.insert("db2".into(), 20);
    for database in DATABASES {
        assert!(
            simulator
                .execute("S1", &format!("CREATE TABLE {database}.dbo.t (id int NOT NULL PRIMARY KEY)"))
                .succeeded()
        );
    }
    simulator.advance(1000);
    simulator
}

/// What a property test remembers about the random events that it has applied so far. The invariants are checked
/// against this history after each event.
#[derive(Default)]
struct ClusterEventHistory {
    next_row: i32,
    sequence: BTreeMap<String, u64>,
    /// The ids of the rows whose INSERT was acknowledged, keyed by database name.
    acknowledged: BTreeMap<&'static str, Vec<i32>>,
    /// Whether the test tolerates the loss of acknowledged rows, for example because a failover was forced.
    loss_allowed: bool,
}

fn apply_event(
    simulator: &mut InProcessSqlServerSimulator,
    history: &mut ClusterEventHistory,
    event: &RandomClusterEvent,
) {
    let execute = |simulator: &mut InProcessSqlServerSimulator, at: usize, text: &str| {
        simulator.execute(INSTANCES[at], text).succeeded()
    };
    let context = "EXEC sp_set_session_context N'external_cluster', N'yes'; ";
    match event {
        RandomClusterEvent::AdvanceTime(ms) => simulator.advance(*ms),
        RandomClusterEvent::Kill(at) => simulator.kill(INSTANCES[*at]),
        RandomClusterEvent::Start(at) => match simulator.alive[INSTANCES[*at]] {
            InstanceProcessState::Dead => simulator.start(INSTANCES[*at]),
            _ => {
                simulator.alive.insert(INSTANCES[*at].to_owned(), InstanceProcessState::Running);
            }
        },
        RandomClusterEvent::Hang(at) => {
            if simulator.alive[INSTANCES[*at]] == InstanceProcessState::Running {
                simulator.alive.insert(INSTANCES[*at].to_owned(), InstanceProcessState::Hung);
            }
        }
        RandomClusterEvent::Cut(one, other) => simulator.world.cut_link(INSTANCES[*one], INSTANCES[*other]),
        RandomClusterEvent::Heal(one, other) => simulator.world.restore_link(INSTANCES[*one], INSTANCES[*other]),
        RandomClusterEvent::Quorum(lost) => {
            if let Some(cluster) = &mut simulator.world.cluster {
                cluster.lost = *lost;
            }
        }
        RandomClusterEvent::FailOver(at) => {
            execute(simulator, *at, &format!("{context}ALTER AVAILABILITY GROUP ag1 FAILOVER"));
        }
        RandomClusterEvent::Force(at) => {
            history.loss_allowed = true;
            execute(simulator, *at, &format!("{context}ALTER AVAILABILITY GROUP ag1 FORCE_FAILOVER_ALLOW_DATA_LOSS"));
        }
        RandomClusterEvent::Offline(at) => {
            execute(simulator, *at, "ALTER AVAILABILITY GROUP ag1 OFFLINE");
        }
        RandomClusterEvent::BecomeSecondary(at) => {
            execute(simulator, *at, "ALTER AVAILABILITY GROUP ag1 SET (ROLE = SECONDARY)");
        }
        RandomClusterEvent::Suspend(at, database) => {
            execute(simulator, *at, &format!("ALTER DATABASE {} SET HADR SUSPEND", DATABASES[*database]));
        }
        RandomClusterEvent::Resume(at, database) => {
            execute(simulator, *at, &format!("ALTER DATABASE {} SET HADR RESUME", DATABASES[*database]));
        }
        RandomClusterEvent::Mode(at, synchronous) => {
            let mode = if *synchronous { "SYNCHRONOUS_COMMIT" } else { "ASYNCHRONOUS_COMMIT" };
            for target in 0..3 {
                let manual = "FAILOVER_MODE = MANUAL";
                let name = INSTANCES[*at];
                execute(
                    simulator,
                    target,
                    &format!("ALTER AVAILABILITY GROUP ag1 MODIFY REPLICA ON N'{name}' WITH ({manual})"),
                );
                execute(
                    simulator,
                    target,
                    &format!(
                        "ALTER AVAILABILITY GROUP ag1 MODIFY REPLICA ON N'{name}' WITH (AVAILABILITY_MODE = {mode})"
                    ),
                );
            }
        }
        RandomClusterEvent::Insert(at, database) => {
            history.next_row += 1;
            let (row, name) = (history.next_row, DATABASES[*database]);
            if execute(simulator, *at, &format!("INSERT {name}.dbo.t VALUES ({row})")) {
                history.acknowledged.entry(name).or_default().push(row);
            }
        }
        RandomClusterEvent::SendLimit(at, limit) => match limit {
            Some(limit) => {
                simulator.world.send_limit.insert(INSTANCES[*at].to_owned(), *limit);
            }
            None => {
                simulator.world.send_limit.remove(INSTANCES[*at]);
            }
        },
    }
}

fn row_ids(world: &SimulationState, instance: &str, database: &str) -> Vec<i32> {
    let copy = world.database(instance, database).expect("every instance has a copy");
    let tables = world.log_of(copy).tables(copy.fork, copy.end);
    let write = |row: &Vec<baton_sqlserver::interface::SqlValue>| match row[..] {
        [baton_sqlserver::interface::SqlValue::Int(id)] => id,
        _ => panic!("a row of one number: {row:?}"),
    };
    tables["t"].rows.values().map(write).collect()
}

fn check_invariants(
    simulator: &InProcessSqlServerSimulator,
    history: &mut ClusterEventHistory,
    cluster: AvailabilityGroupClusterType,
) {
    let world = &simulator.world;
    let group = &world.groups["ag1"];
    let primaries: Vec<&String> =
        group.replicas.iter().filter(|(_, replica)| replica.is_primary()).map(|(name, _)| name).collect();
    if cluster == AvailabilityGroupClusterType::Wsfc {
        let running: Vec<_> = primaries.iter().filter(|name| world.is_running(&simulator.alive, name)).collect();
        assert!(running.len() <= 1, "one cluster, primaries {running:?}");
    }
    for (name, replica) in &group.replicas {
        let sequence = replica.known.sequence;
        let before = history.sequence.insert(name.clone(), sequence).unwrap_or(0);
        assert!(sequence >= before, "{name}: sequence_number fell from {before} to {sequence}");
        for database in DATABASES {
            let copy = world.database(name, database).expect("every instance has a copy");
            let hadr = copy.hadr.as_ref().expect("no database leaves the group in this test");
            assert!(copy.redone <= copy.end, "{name}.{database}: redone beyond hardened");
            assert!(hadr.recovery <= copy.end, "{name}.{database}: recovery_lsn above what is hardened");
            assert!(
                hadr.suspended.is_none() || hadr.movement.code() == 0,
                "{name}.{database}: suspended but still replicating"
            );
            let asynchronous = replica
                .known
                .members
                .get(name)
                .is_some_and(|member| member.availability == ReplicaAvailabilityMode::Asynchronous);
            if replica.role == ReplicaRole::Secondary
                && hadr.movement == DatabaseSynchronizationState::Synchronized
                && world.is_running(&simulator.alive, name)
            {
                assert!(
                    !asynchronous || !has_latest_config(world, name),
                    "{name}.{database}: asynchronous and SYNCHRONIZED"
                );
                let session = replica.primary.as_ref().and_then(|primary| replica.sessions.get(primary));
                assert!(
                    session.is_some_and(|session| session.connected),
                    "{name}.{database}: SYNCHRONIZED without a connected primary"
                );
            }
            let log = world.log_of(copy);
            assert!(copy.end <= log.end(copy.fork), "{name}.{database}: beyond the end of its own fork");
        }
    }
    if history.loss_allowed {
        return;
    }
    // Without a forced failover, every primary has all acknowledged rows.
    for primary in primaries {
        for (database, acknowledged) in &history.acknowledged {
            let present = row_ids(world, primary, database);
            let lost: Vec<_> = acknowledged.iter().filter(|row| !present.contains(row)).collect();
            assert!(
                lost.is_empty() || !is_latest_primary(world, primary),
                "{primary}.{database} lost {lost:?} without a force"
            );
        }
    }
}

/// Whether the replica has the latest configuration sequence number.
fn has_latest_config(world: &SimulationState, instance: &str) -> bool {
    let group = &world.groups["ag1"];
    let newest = group.replicas.values().map(|replica| replica.known.sequence).max();
    Some(group.replicas[instance].known.sequence) == newest
}

/// Whether `instance` is the most recently promoted primary of the availability group.
fn is_latest_primary(world: &SimulationState, instance: &str) -> bool {
    let group = &world.groups["ag1"];
    let epoch = |name: &str| group.replicas[name].known.sequence >> 32;
    let not_newer = |name: &String| epoch(name) <= epoch(instance);
    group.replicas.keys().all(not_newer)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, max_shrink_iters: 400, ..ProptestConfig::default() })]

    #[test]
    fn random_events_never_violate_invariants_in_windows_failover_cluster(
        seed in any::<u64>(),
        invert_behavior in any::<bool>(),
        events in proptest::collection::vec(any_event(), 1..60),
    ) {
        let doubts = if invert_behavior { SqlServerBehaviorAssumptions::opposite() } else { SqlServerBehaviorAssumptions::default() };
        let mut simulator = build_simulator(AvailabilityGroupClusterType::Wsfc, seed, doubts);
        let mut history = ClusterEventHistory::default();
        for one in &events {
            apply_event(&mut simulator, &mut history, one);
            check_invariants(&simulator, &mut history, AvailabilityGroupClusterType::Wsfc);
        }
    }

    /// Writes rows while links fail and primaries crash. No failover is forced, so no acknowledged row may be lost.
    #[test]
    fn acknowledged_rows_survive_unforced_failovers(
        seed in any::<u64>(),
        events in proptest::collection::vec(outage_event(), 5..60),
    ) {
        let mut simulator = build_simulator(AvailabilityGroupClusterType::Wsfc, seed, SqlServerBehaviorAssumptions::default());
        let mut history = ClusterEventHistory::default();
        for one in &events {
            apply_event(&mut simulator, &mut history, one);
            check_invariants(&simulator, &mut history, AvailabilityGroupClusterType::Wsfc);
        }
    }

    #[test]
    fn random_events_never_violate_invariants_without_windows_failover_cluster(
        seed in any::<u64>(),
        external in any::<bool>(),
        invert_behavior in any::<bool>(),
        events in proptest::collection::vec(any_event(), 1..60),
    ) {
        let doubts = if invert_behavior { SqlServerBehaviorAssumptions::opposite() } else { SqlServerBehaviorAssumptions::default() };
        let cluster = if external { AvailabilityGroupClusterType::External } else { AvailabilityGroupClusterType::None };
        let mut simulator = build_simulator(cluster, seed, doubts);
        // Allow data loss if the cluster type is EXTERNAL. A planned failover may then lose rows, because this test has
        // no cluster manager to prevent that.
        let mut history = ClusterEventHistory { loss_allowed: external, ..ClusterEventHistory::default() };
        for one in &events {
            apply_event(&mut simulator, &mut history, one);
            check_invariants(&simulator, &mut history, cluster);
        }
    }

    #[test]
    fn simulation_is_deterministic_for_same_seed_and_events(
        seed in any::<u64>(),
        events in proptest::collection::vec(any_event(), 1..25),
    ) {
        let play = || {
            let mut simulator = build_simulator(AvailabilityGroupClusterType::Wsfc, seed, SqlServerBehaviorAssumptions::default());
            let mut history = ClusterEventHistory::default();
            for one in &events {
                apply_event(&mut simulator, &mut history, one);
            }
            simulator.world
        };
        prop_assert!(play() == play());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, ..ProptestConfig::default() })]

    #[test]
    fn parser_never_panics_on_arbitrary_text(text in ".{0,200}") {
        let _ = parse::batch(&text);
    }

    #[test]
    fn parser_never_panics_on_arbitrary_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let _ = parse::batch(&String::from_utf8_lossy(&bytes));
    }

    #[test]
    fn random_sql_tokens_never_panic_parser_or_engine(words in proptest::collection::vec(sql_token(), 0..40)) {
        let text = words.join(" ");
        if parse::batch(&text).is_ok() {
            let world = SqlServerSimulationBuilder::new().instance("S1", "127.0.0.1:1", "x").build(NOW);
            let mut simulator = InProcessSqlServerSimulator::new(world);
            let _ = simulator.execute("S1", &text);
        }
    }
}

fn sql_token() -> impl Strategy<Value = String> {
    let words = [
        "SELECT",
        "*",
        "FROM",
        "sys.databases",
        "WHERE",
        "name",
        "=",
        "N'a'",
        "(",
        ")",
        ",",
        "1",
        "-",
        "NULL",
        "IS",
        "NOT",
        "JOIN",
        "ON",
        "GROUP",
        "BY",
        "ORDER",
        "COUNT(*)",
        "MAX(name)",
        "CASE",
        "WHEN",
        "THEN",
        "ELSE",
        "END",
        "BEGIN",
        "TRY",
        "CATCH",
        "IF",
        "ALTER",
        "AVAILABILITY",
        "DATABASE",
        "SET",
        "HADR",
        "RESUME",
        "RESTORE",
        "LOG",
        "BACKUP",
        "KILL",
        "51",
        "EXEC",
        "sp_who2",
        "DECLARE",
        "@x",
        "int",
        "INSERT",
        "VALUES",
        "UPDATE",
        "DELETE",
        "TOP",
        "UNION",
        "ALL",
        "LIKE",
        "%",
        "CAST(1 AS bit)",
        "[",
        "'",
        "/*",
        "--",
        ";",
        "USE",
        "msdb",
        "dbo",
        ".",
        "PRINT",
        "@@SPID",
        "0x1F",
        "1e5",
        "WITH",
        "AS",
        "9999999999999999999999999999",
        "DATEDIFF(second, 1, 2)",
        "SUBSTRING('a', 1, 99)",
        "REPLICATE('a', 2)",
        "+",
        "/",
        "AND",
        "CREATE",
        "TABLE",
        "t",
        "id",
        "IDENTITY",
        "DEFAULT",
        "COMMIT",
        "ROLLBACK",
        "TRAN",
        "TRUNCATE",
        "DROP",
        "OR",
        "IN",
    ];
    proptest::sample::select(words.to_vec()).prop_map(str::to_owned)
}
