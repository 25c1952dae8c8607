//! Compares query results recorded on real installations (`tests/fakes/recordings`) with the simulator's results.

use std::{fs, path::Path};

use baton_sqlserver::interface::{SqlResponsePart, SqlValue};
use serde_json::Value as Json;

use super::wsfc;

/// The vendor products that use only SQL Server databases. Only their recordings are compared with the simulator.
const PRODUCTS: [&str; 3] = ["avaya-pom", "genesys-framework", "persistent-chat"];
/// Columns added after SQL Server 2012, which older servers lack.
const POST_2012_COLUMNS: [&str; 17] = [
    "basic_features",
    "cluster_type",
    "cluster_type_desc",
    "current_configuration_commit_start_time_utc",
    "db_failover",
    "dtc_support",
    "is_contained",
    "is_distributed",
    "is_primary_replica",
    "quorum_commit_lsn",
    "quorum_commit_time",
    "read_write_routing_url",
    "required_synchronized_secondaries_to_commit",
    "secondary_lag_seconds",
    "seeding_mode",
    "sequence_number",
    "write_lease_remaining_ticks",
];

/// Returns a value's type name as used in the recordings from real servers. Returns `None` for NULL, which matches any
/// type.
fn kind(value: &SqlValue) -> Option<&'static str> {
    match value {
        SqlValue::Null => None,
        SqlValue::Bit(_) => Some("true or false"),
        SqlValue::TinyInt(_) | SqlValue::SmallInt(_) | SqlValue::Int(_) | SqlValue::BigInt(_) | SqlValue::Float(_) => {
            Some("a number")
        }
        SqlValue::Numeric(_) | SqlValue::DateTime(_) | SqlValue::Text(_) | SqlValue::Binary(_) | SqlValue::Guid(_) => {
            Some("text")
        }
    }
}

fn kind_of_json(value: &Json) -> Option<&'static str> {
    match value {
        Json::Bool(_) => Some("true or false"),
        Json::Number(_) => Some("a number"),
        Json::String(_) => Some("text"),
        _ => None,
    }
}

/// Compares a row from the simulator with one recorded on a real server. Returns a message for each column that the
/// real server lacks, or returns with a different type.
fn column_mismatches(columns: &[String], row: &[SqlValue], real: &serde_json::Map<String, Json>) -> Vec<String> {
    let wrong = |(column, value): (&String, &SqlValue)| {
        let Some(found) = real.get(column) else {
            return (!POST_2012_COLUMNS.contains(&column.as_str())).then(|| format!("there is no column {column}"));
        };
        let (own, found) = (kind(value)?, kind_of_json(found)?);
        (own != found).then(|| format!("{column} is {found} on a real server but {own} in the simulator"))
    };
    columns.iter().zip(row).filter_map(wrong).collect()
}

#[test]
fn simulator_columns_match_real_server_names_and_types() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../recordings");
    let (mut simulator, mut compared, mut mismatches) = (wsfc(), 0, Vec::new());
    for path in fs::read_dir(directory)
        .expect("the recordings directory is readable")
        .map(|entry| entry.expect("an entry").path())
    {
        if path.extension().is_none_or(|extension| extension != "json") {
            continue;
        }
        let recording: Json = serde_json::from_slice(&fs::read(&path).expect("read")).expect("JSON");
        if !PRODUCTS.iter().any(|product| recording["product"] == *product) {
            continue;
        }
        for answer in recording["answers"].as_array().expect("answers") {
            let real = answer["found"]["rows"][0].as_object();
            let Some((sql, real)) = answer["params"]["sql"].as_str().zip(real) else { continue };
            let result = simulator.execute("S1", sql);
            assert!(result.succeeded(), "{}: {sql}: {:?}", path.display(), result.messages());
            let columns = result.answers.iter().find_map(|answer| match answer {
                SqlResponsePart::Columns(columns) => {
                    Some(columns.iter().map(|column| column.name.clone()).collect::<Vec<_>>())
                }
                _ => None,
            });
            let rows = result.rows();
            let (Some(columns), Some(row)) = (columns, rows.first()) else { continue };
            mismatches
                .extend(column_mismatches(&columns, row, real).into_iter().map(|fault| format!("{sql}: {fault}")));
            compared += 1;
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
    assert!(compared >= 5, "only {compared} answers could be compared");
}
