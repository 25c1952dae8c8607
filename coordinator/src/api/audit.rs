//! Answers requests about the audit trail.

use baton_model::audit::AuditRecord;
use baton_status::view::AuditExportPage;
use baton_wire::fault::to_status;
use bytes::Bytes;
use tonic::Status;

use super::{errors::parse_name, operator::OperatorApi, views::json};
use crate::blocking;

/// Maximum bytes of audit trail lines per response.
const AUDIT_BYTES: usize = 4 << 20;

impl OperatorApi {
    /// Returns the audit trail, starting at line `from`.
    pub(super) async fn audit(&self, from: &str) -> Result<Bytes, Status> {
        let from: u64 = parse_name(from)?;
        let (head, trail) = self.log.with(|replica| (replica.state.audit.trail.clone(), replica.audit.clone()));
        let head = head.ok_or_else(|| Status::internal("the audit trail has not started"))?;
        let part = blocking::run_queued(|| trail.read(from, AUDIT_BYTES)).await.map_err(|fault| to_status(&fault))?;
        Ok(json(&AuditExportPage { head, lines: part.lines, next: part.next }))
    }

    /// Whether any audit trail line about `name` matches the predicate. Unreadable lines are ignored.
    pub(super) async fn has_audit_line(&self, name: &str, matches: fn(&AuditRecord, &str) -> bool) -> bool {
        let trail = self.log.with(|replica| replica.audit.clone());
        blocking::run_queued(|| {
            let (mut next, mut found) = (1, false);
            while !found {
                let part = trail.read(next, AUDIT_BYTES).ok().filter(|part| !part.lines.is_empty());
                let Some(part) = part else { break };
                let mut lines = part.lines.iter().filter_map(|line| serde_json::from_str::<AuditRecord>(line).ok());
                found = lines.any(|line| matches(&line, name));
                next = part.next;
            }
            found
        })
        .await
    }
}
