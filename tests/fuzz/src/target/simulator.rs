//! Fuzz targets for the SQL Server simulator: T-SQL parsing and execution, and TDS client messages.

use std::sync::LazyLock;

use baton_sqlserver::{
    control::{
        AvailabilityGroupSpec, AvailabilityReplicaSpec, SqlServerSimulationBuilder,
        in_process::InProcessSqlServerSimulator,
    },
    sql::{parse, value},
    tds::{login::Login7Message, packet, prelogin::PreloginRequest, request},
    world::{SimulationState, group::AvailabilityGroupClusterType},
};
use bytes::BytesMut;

use super::{FuzzTarget, combine_shapes, shape, shape_of, text};
use crate::corpus::literals;

pub(super) const ALL: &[FuzzTarget] = &[
    FuzzTarget { name: "t-sql", description: "the simulator's T-SQL parser", corpus: statements, feed: read },
    FuzzTarget { name: "t-sql-run", description: "the simulator's T-SQL execution", corpus: statements, feed: run },
    FuzzTarget {
        name: "tds",
        description: "the simulator's packets, logins and requests",
        corpus: messages,
        feed: decode_client_message,
    },
];

/// Returns the seed T-SQL statements for fuzzing. They are the SQL string literals in the source code of the agent and
/// of the SQL Server simulator, including its tests.
fn statements() -> Vec<Vec<u8>> {
    const WORDS: &[&str] = &[
        "SELECT ", "ALTER ", "BACKUP ", "RESTORE ", "EXEC ", "CREATE ", "INSERT ", "DROP ", "DECLARE ", "KILL ",
        "UPDATE ", "DELETE ", "SET ", "USE ", "BEGIN", "WAITFOR", "PRINT ", "IF ",
    ];
    ["agent/sqlserver/src", "agent/host/src/system", "tests/fakes/sqlserver/tests", "tests/fakes/sqlserver/src"]
        .iter()
        .flat_map(|directory| literals(directory, WORDS))
        .collect()
}

fn read(case: &[u8]) -> u64 {
    let text = text(case);
    let batch = parse::batch(&text).map_err(|(error, line)| format!("{} {line}", error.number));
    combine_shapes([shape_of(batch), shape_of(parse::declarations(&text).map_err(|error| error.number))])
}

/// Builds a simulation of two SQL Server instances with one database in an availability group.
fn initial_simulation() -> SimulationState {
    static WORLD: LazyLock<SimulationState> = LazyLock::new(|| {
        let built = SqlServerSimulationBuilder::new().seed(1).instance("S1", "127.0.0.1:1", "p").instance(
            "S2",
            "127.0.0.1:2",
            "p",
        );
        let group = AvailabilityGroupSpec {
            name: "AG".to_owned(),
            cluster: AvailabilityGroupClusterType::Wsfc,
            databases: vec!["db1".to_owned()],
            replicas: vec![AvailabilityReplicaSpec::synchronous("S1"), AvailabilityReplicaSpec::synchronous("S2")],
            listener: None,
            required_synchronized: 0,
        };
        built.group(group).build(1_795_230_000_000)
    });
    WORLD.clone()
}

fn run(case: &[u8]) -> u64 {
    let text = text(case);
    // Skip statements that access files.
    let touches_files =
        ["DISK", "xp_", "SHIPPING"].iter().any(|word| text.to_ascii_uppercase().contains(&word.to_ascii_uppercase()));
    if touches_files || parse::batch(&text).is_err() {
        return 0;
    }
    let mut simulator = InProcessSqlServerSimulator::new(initial_simulation());
    let outcome = simulator.execute("S1", &text);
    // Include the SQL Server error numbers in the result's hash, so that the fuzzer treats a new error as new
    // behaviour.
    let errors = outcome.errors().into_iter().map(|number| u64::try_from(number).unwrap_or(0));
    combine_shapes(errors.chain([u64::from(outcome.succeeded()), outcome.rows().len().min(5) as u64]))
}

fn messages() -> Vec<Vec<u8>> {
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    let batch = [&[4, 0, 0, 0][..], &utf16("SELECT @@SERVERNAME")].concat();
    // Build a TDS request that calls `sp_executesql` by its procedure id, with one string argument.
    let statement = utf16("SELECT 1");
    let length = u16::try_from(statement.len()).unwrap_or(0).to_le_bytes();
    let call = [
        &[4, 0, 0, 0, 0xff, 0xff, 10, 0, 0, 0][..],
        &[0, 0, 0xe7, 0x40, 0x1f, 9, 4, 0xd0, 0, 0x34],
        &length,
        &statement,
    ]
    .concat();
    let prelogin = vec![0, 0, 11, 0, 6, 1, 0, 17, 0, 1, 0xff, 0x0c, 0, 0, 0, 0, 0, 1];
    let packet = |kind: u8, body: &[u8]| {
        let length = u16::try_from(body.len() + 8).unwrap_or(8).to_be_bytes();
        [&[kind, 1, length[0], length[1], 0, 0, 1, 0][..], body].concat()
    };
    let packets = [packet(1, &batch), packet(3, &call), packet(18, &prelogin)];
    [batch, call, prelogin, vec![0; 94]].into_iter().chain(packets).collect()
}

fn decode_client_message(case: &[u8]) -> u64 {
    let mut stream = BytesMut::from(case);
    let mut packets = Vec::new();
    while let Ok(Some(packet)) = packet::split(&mut stream) {
        packets.push(shape(&format!("{packet:?}")));
    }
    let text = text(case);
    combine_shapes([
        combine_shapes(packets),
        shape_of(PreloginRequest::decode(case)),
        shape_of(Login7Message::decode(case)),
        shape_of(request::batch(case)),
        shape_of(request::calls(case)),
        shape_of(request::transaction(case)),
        u64::from(value::parse_time(&text).is_some()),
        u64::from(value::parse_guid(&text).is_some()),
    ])
}
