//! Follows the journal of a systemd unit. A position is a journal cursor, or empty if the unit had logged nothing.

use async_trait::async_trait;
use baton_model::outcome::Fault;

use super::{LogBatch, LogLineSearch, LogReader};
use crate::{
    action::ActionContext,
    system::services::{ManagedServiceState, ServiceManager as _, systemd::SystemdManager, systemd_of},
};

pub struct JournalReader {
    systemd: SystemdManager,
    unit: String,
    cursor: Option<String>,
}

impl JournalReader {
    pub async fn open(unit: &str, context: &ActionContext) -> Result<Self, Fault> {
        let systemd = systemd_of(context.host()).await?.ok_or_else(|| {
            let message = format!("cannot read the journal of {unit}: this host does not run systemd.");
            Fault::new(btn::INVALID_LOG_WAIT, message, "Name a log file with \"path\" instead of \"unit\".")
        })?;
        // The journal of a misspelt unit is merely empty.
        if let ManagedServiceState::Missing(detail) = systemd.state(unit, context).await? {
            let message = format!("service {unit} was not found: {detail}.");
            return Err(Fault::new(btn::NO_SUCH_SERVICE, message, "Correct the name, or install the service."));
        }
        Ok(Self { systemd, unit: unit.to_owned(), cursor: None })
    }
}

#[async_trait]
impl LogReader for JournalReader {
    async fn end(&mut self, context: &ActionContext) -> Result<String, Fault> {
        Ok(self.systemd.journal_end(&self.unit, context).await?.unwrap_or_default())
    }

    fn seek(&mut self, position: &str) -> bool {
        self.cursor = Some(position.to_owned()).filter(|cursor| !cursor.is_empty());
        position.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"=;".contains(&byte))
    }

    async fn read(&mut self, search: &LogLineSearch, context: &ActionContext) -> Result<LogBatch, Fault> {
        let entries = self.systemd.journal_after(&self.unit, self.cursor.as_deref(), context).await?;
        let mut batch = LogBatch { has_more: entries.len() > 1, ..LogBatch::default() };
        for entry in entries {
            for line in entry.message.lines() {
                batch.last_line = Some(line.to_owned());
                if search.ends_at(line) {
                    return Ok(LogBatch { found_at: Some(entry.cursor.clone()), ..batch });
                }
            }
            self.cursor = Some(entry.cursor);
        }
        Ok(batch)
    }
}
