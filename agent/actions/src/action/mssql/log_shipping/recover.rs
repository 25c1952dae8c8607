//! `mssql.log_shipping.recover`: brings the database online. No further log can be applied after that.
//!
//! This also undoes a backup of the last log, which leaves the database restoring only when it ends. An interrupted one
//! may still run on the server, so its end is waited for.

use std::time::Duration;

use async_trait::async_trait;
use baton_model::{
    action::mssql::LogShippingRecover,
    outcome::{Fault, Observation},
};
use serde_json::json;

use super::{
    super::{
        database_copy::{Copy, existing, restore_state},
        instance::Instance,
        restoring::recover,
        sessions::Ended,
    },
    recovery_marker,
};
use crate::action::{Context, Effect, Failure, Perform};

/// The pause between two looks at a backup that still runs.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Whether a log backup of Baton still runs on the instance, and then the database's state. In this order a backup that
/// ends in between is not missed.
async fn look(instance: &mut Instance<'_>, database: &str) -> Result<(bool, Copy), Fault> {
    // Every session of Baton has this program name. The request's own database is the session's, and not the one that
    // is backed up.
    const BACKUPS: &str = "SELECT r.session_id FROM sys.dm_exec_requests r \
                           JOIN sys.dm_exec_sessions s ON s.session_id = r.session_id \
                           WHERE r.command = 'BACKUP LOG' AND s.program_name = 'baton'";
    let runs = !instance.rows(BACKUPS, &[]).await?.is_empty();
    Ok((runs, existing(instance, database).await?))
}

/// The database's state once it no longer depends on a backup.
async fn settled(instance: &mut Instance<'_>, database: &str) -> Result<Copy, Failure> {
    loop {
        let (is_backed_up, copy) = look(instance, database).await?;
        if !is_backed_up || !copy.is_open() {
            return Ok(copy);
        }
        let context = instance.context();
        context.progress(format!("{database} is online, and a backup of a log still runs"), None);
        tokio::select! {
            () = context.cancelled() => {
                let label = instance.label();
                let message = format!("{label}: a backup of a log still runs, which may leave {database} restoring");
                return Err(Failure::Unclear(Fault::new("BTN-0666", message, "See its state; retry looks first.")));
            }
            () = tokio::time::sleep(LOOK_EVERY) => {}
        }
    }
}

#[async_trait]
impl Perform for LogShippingRecover {
    async fn observe(&self, context: &Context) -> Result<Observation, Fault> {
        let mut instance = Instance::open(&self.connection, context).await?;
        let (is_backed_up, copy) = look(&mut instance, &self.database).await?;
        if copy.is_open() && is_backed_up {
            let change = format!("open {} again if the log backup that still runs leaves it restoring", self.database);
            return Ok(Observation::Differs { change });
        }
        if copy.is_open() {
            return Ok(Observation::InPlace { note: format!("{} is online", self.database) });
        }
        let lsn = restore_state(&mut instance, &self.database).await?.map(|restored| restored.applied.to_string());
        let lsn = lsn.as_deref().unwrap_or("unknown");
        let change = format!(
            "bring {} online ({} now, last applied LSN {lsn}); no further log can be applied then",
            self.database,
            copy.words()
        );
        Ok(Observation::Differs { change })
    }

    async fn act(&self, context: &Context) -> Result<Effect, Failure> {
        let mut instance = Instance::open(&self.connection, context).await?;
        let before = settled(&mut instance, &self.database).await?;
        let mut ended = Ended::default();
        let changed = !before.is_open();
        if changed {
            if let Some(restored) = restore_state(&mut instance, &self.database).await? {
                recovery_marker::write(&instance, &restored);
            }
            recover(&mut instance, &self.database, &mut ended).await?;
        }
        let lsn = restore_state(&mut instance, &self.database).await?.map(|restored| restored.applied);
        let lsn_words = lsn.map_or("unknown".to_owned(), |lsn| lsn.to_string());
        let sessions = if ended.count() > 0 { format!("; sessions ended: {}", ended.words()) } else { String::new() };
        Ok(Effect {
            summary: format!("{} is online, recovered to LSN {lsn_words}{sessions}", self.database),
            data: json!({ "lsn": lsn, "ended": ended.data() }),
            changed: Some(changed),
        })
    }

    /// A database that is already online reports that (3153).
    fn repeatable(&self) -> bool {
        true
    }
}
