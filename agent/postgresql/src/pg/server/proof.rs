//! Checks that a standby has every acknowledged commit before it is promoted. This module does no I/O.
//!
//! Two kinds of proof are accepted. Either the old primary has stopped writing and the standby has replayed all of its
//! WAL, or replication to this standby was synchronous. Nothing else is accepted, including the null result of a
//! skipped runbook step.

use baton_model::outcome::Fault;
use serde_json::Value;

use crate::postmaster::Lsn;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NoDataLossProof {
    /// The old primary's end-of-WAL LSN.
    WalEnd(Lsn),
    /// Replication to these standbys was synchronous.
    SynchronousStandbys(Vec<String>),
}

/// The standby to be promoted.
#[derive(Debug, Clone)]
pub struct PromotionCandidate {
    pub system: u64,
    pub timeline: u32,
    /// The standby's name in `pg_stat_replication` on the primary.
    pub name: Option<String>,
}

impl NoDataLossProof {
    /// Builds the proof from the saved result of an earlier runbook step. Fails if that result cannot show whether this
    /// standby has every commit.
    pub fn from_registered(registered: &Value, standby: &PromotionCandidate) -> Result<Self, Fault> {
        let reject = |reason: String| {
            let message = format!("cannot prove that this standby has all acknowledged commits: {reason}");
            let remedy = "Bring the old primary back, at least as a standby, and retry. Or use the runbook that needs no proof, \
             \"force\" in postgresql@1, with --accept-data-loss.";
            Err(Fault::new(btn::PG_MAY_LACK_COMMITS, message, remedy))
        };
        let number = |key: &str| registered.get(key).and_then(Value::as_u64);
        let Some(timeline) = number("timeline") else {
            return reject("no earlier step recorded the old primary's WAL position".to_owned());
        };
        let system = registered.get("system").and_then(Value::as_str).unwrap_or_default();
        if system != standby.system.to_string() {
            return reject(format!(
                "the proof is for another server (system identifier {system}; this server has {})",
                standby.system
            ));
        }
        if timeline != u64::from(standby.timeline) {
            return reject(format!(
                "the proof is for timeline {timeline}, but this server is on timeline {}",
                standby.timeline
            ));
        }
        // Reject a WAL position that was read from a running primary or a streaming standby, because that position may
        // still advance.
        let is_primary = registered.get("role").and_then(Value::as_str) == Some("primary");
        if is_primary || registered.get("streaming").and_then(Value::as_bool) == Some(true) {
            return reject("the WAL position was read from a server that kept running".to_owned());
        }
        if let Some(end) = number("wal") {
            return Ok(Self::WalEnd(Lsn(end)));
        }
        let synchronous = registered.get("standbys").and_then(Value::as_array);
        let synchronous: Vec<String> =
            synchronous.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect();
        match &standby.name {
            Some(name) if synchronous.contains(name) => Ok(Self::SynchronousStandbys(synchronous)),
            _ if synchronous.is_empty() => {
                reject("the old primary did not shut down cleanly, and replication was asynchronous".to_owned())
            }
            name => {
                let name = name.as_deref().unwrap_or("without a name");
                reject(format!(
                    "replication was synchronous only to {}, and this standby is {name}",
                    synchronous.join(", ")
                ))
            }
        }
    }

    /// Whether a standby that has replayed to this LSN has every commit.
    pub fn is_met(&self, replayed: Lsn) -> bool {
        match self {
            NoDataLossProof::WalEnd(end) => replayed >= *end,
            NoDataLossProof::SynchronousStandbys(_) => true,
        }
    }

    pub fn describe(&self) -> String {
        match self {
            NoDataLossProof::WalEnd(end) => format!("the old primary's WAL ends at {end}"),
            NoDataLossProof::SynchronousStandbys(names) => {
                format!("replication was synchronous to {}", names.join(", "))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lossless_promotion_requires_known_wal_end_or_synchronous_standby() {
        let standby =
            |name: Option<&str>| PromotionCandidate { system: u64::MAX, timeline: 3, name: name.map(str::to_owned) };
        let system = u64::MAX.to_string();
        let evaluate = |registered: Value| NoDataLossProof::from_registered(&registered, &standby(Some("pg2")));
        let end = json!({ "role": "stopped", "system": system, "timeline": 3, "wal": 100 });
        let proof = evaluate(end).expect("a proof");
        assert!(!proof.is_met(Lsn(99)) && proof.is_met(Lsn(100)));
        let synchronous = json!({ "system": system, "timeline": 3, "standbys": ["pg2", "pg3"] });
        assert!(evaluate(synchronous.clone()).is_ok_and(|proof| proof.is_met(Lsn(0))));
        assert!(
            NoDataLossProof::from_registered(&synchronous, &standby(Some("pg4")))
                .is_err_and(|fault| fault.message.contains("this standby is pg4"))
        );
        assert!(NoDataLossProof::from_registered(&synchronous, &standby(None)).is_err());
        for (registered, reason) in [
            (Value::Null, "no earlier step"),
            (json!({ "skipped": true }), "no earlier step"),
            (json!({ "system": "1", "timeline": 3, "wal": 100 }), "another server"),
            // The old primary is on a different timeline than the standby, so their LSNs cannot be compared.
            (json!({ "system": system, "timeline": 2, "wal": 100 }), "timeline 2"),
            (json!({ "role": "dead", "system": system, "timeline": 3, "wal": null }), "did not shut down cleanly"),
            // The following cases are results of `pg.state`, which describes a server that is still running.
            (json!({ "role": "primary", "system": system, "timeline": 3, "wal": 100, "standbys": [] }), "kept running"),
            (
                json!({ "role": "standby", "system": system, "timeline": 3, "wal": 100, "streaming": true }),
                "kept running",
            ),
            (json!({ "system": system, "timeline": 3, "standbys": [] }), "replication was asynchronous"),
        ] {
            let fault = evaluate(registered.clone()).expect_err("no proof");
            assert!(fault.code == "BTN-0833" && fault.message.contains(reason), "{registered}: {fault}");
        }
    }
}
