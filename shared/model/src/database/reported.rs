//! Databases whose action computes the replication status on the host: Slony, log shipping and logical replication.

use baton_encoding::join_truncated;
use serde::Deserialize;
use serde_json::Value;

use super::{Database, DatabaseRules, ServerReport, ServerSample};
use crate::replication::{ReplicationRole, ReplicationStatus, STATUS_KEY, TABLE_PREFIX};

const NAMED_TABLES_MAX: usize = 5;

#[derive(Debug)]
pub struct Reported {
    /// See [`DatabaseRules::identifies_primary`].
    pub identifies_primary: bool,
}

impl Database for Reported {
    fn rules(&self) -> DatabaseRules {
        DatabaseRules { identifies_primary: self.identifies_primary, lag_is_age: true, ..DatabaseRules::default() }
    }

    fn read(&self, sample: &ServerSample<'_>) -> Option<ServerReport> {
        let mut status = parse_status(sample.data)?;
        let primary = sample.primary.and_then(parse_status).filter(|_| status.role == ReplicationRole::Standby);
        let drawback = primary.and_then(|primary| describe_schema_difference(&status, &primary));
        status.database_problems.extend(drawback.clone());
        status.definitions = None;

        let cannot_commit = sample.data["cannot_commit"].as_str().map(str::to_owned);
        Some(ServerReport { status, cannot_commit, drawback, ..ServerReport::default() })
    }

    /// Drops the details of each database.
    fn shrink(&self, data: &mut Value) {
        if let Some(fields) = data.as_object_mut() {
            fields.retain(|key, _| key == STATUS_KEY || key == "cannot_commit");
        }
    }
}

fn parse_status(data: &Value) -> Option<ReplicationStatus> {
    ReplicationStatus::deserialize(data.get(STATUS_KEY)?).ok()
}

/// Describes a schema change that the standby has missed although it has every row, and the remedy.
fn describe_schema_difference(standby: &ReplicationStatus, primary: &ReplicationStatus) -> Option<String> {
    // The assessment reports missing objects. A table that was renamed or unpublished must not look dropped.
    if !primary.not_replicated.is_empty() || !primary.objects.is_subset(&standby.objects) {
        return None;
    }

    let extra = standby.objects.difference(&primary.objects).filter(|object| object.starts_with(TABLE_PREFIX));
    let extra = join_truncated(extra, NAMED_TABLES_MAX);
    if !extra.is_empty() {
        return Some(format!(
            "the primary does not publish {extra}. If it was dropped there, drop it on this standby too. Otherwise \
             refresh the subscription"
        ));
    }

    // Earlier agents report no definitions.
    let own = standby.definitions.as_ref()?;
    let expected = primary.definitions.as_ref().filter(|expected| expected.major_version == own.major_version)?;
    let differs = |table: &&String| expected.digests.get(*table).is_some_and(|digest| *digest != own.digests[*table]);
    let changed = join_truncated(own.digests.keys().filter(differs), NAMED_TABLES_MAX);
    (!changed.is_empty()).then(|| {
        format!(
            "a column default, NOT NULL constraint or partition of {changed} differs from the primary's. Compare \
             \"pg_dump --schema-only\" of both servers, and repeat the primary's change on this standby"
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::ids::HostName;

    fn sample(role: &str, changes: &Value) -> Value {
        let mut status = json!({ "role": role, "objects": ["table a"], "definitions": definitions(1500, "same") });
        for (key, value) in changes.as_object().expect("an object") {
            status[key] = value.clone();
        }
        json!({ STATUS_KEY: status })
    }

    fn definitions(major_version: i32, digest: &str) -> Value {
        json!({ "major_version": major_version, "digests": { "table a": digest } })
    }

    #[test]
    fn oversized_sample_keeps_the_status() {
        let vital = sample("standby", &json!({}));
        let mut data = vital.clone();
        (0..1000).for_each(|n| data[format!("database{n}")] = json!({ "role": "subscriber" }));

        <dyn Database>::shrink_if_too_large(&Reported { identifies_primary: true }, &mut data);
        assert_eq!(data, vital);
    }

    #[test]
    fn schema_difference_without_data_loss_makes_database_unusable() {
        let host = HostName::new("pg2").expect("a name");
        let extra_table = || json!({ "objects": ["table a", "table b"] });
        for (of_primary, of_standby, expected) in [
            (json!({}), json!({}), None),
            (json!({}), extra_table(), Some("does not publish table b.")),
            (json!({ "not_replicated": ["table b"] }), extra_table(), None),
            (json!({ "objects": ["table a", "table renamed"] }), extra_table(), None),
            (json!({}), json!({ "objects": ["large objects", "table a"] }), None),
            (json!({}), json!({ "definitions": definitions(1500, "other") }), Some("of table a differs")),
            (json!({}), json!({ "definitions": definitions(1600, "other") }), None),
            (json!({ "definitions": null }), json!({}), None),
            (json!({}), json!({ "definitions": null }), None),
        ] {
            let primary = sample("primary", &of_primary);
            let data = sample("standby", &of_standby);
            let sample = ServerSample { host: &host, data: &data, primary: Some(&primary), peers: &[], databases: &[] };
            let report = Reported { identifies_primary: false }.read(&sample).expect("a report");

            let reason = report.drawback.as_deref();
            assert_eq!(reason.is_some(), expected.is_some(), "{report:?}");
            assert!(reason.unwrap_or_default().contains(expected.unwrap_or_default()), "{report:?}");
            assert!(report.status.not_replicated.is_empty(), "it must not block a failover: {report:?}");
        }
    }
}
