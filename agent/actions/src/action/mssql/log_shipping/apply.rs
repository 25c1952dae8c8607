//! `mssql.log_shipping.apply`: applies all available log backups in the order of their LSNs.
//!
//! The whole chain is checked before the first RESTORE, and a gap ends the task with nothing restored. The progress is
//! not remembered here: after a crash, an error or a success, msdb is asked for the last applied LSN.

use async_trait::async_trait;
use baton_model::{
    action::mssql::LogShippingApply,
    outcome::{Fault, Observation},
};
use serde_json::{Value, json};

use super::{
    super::{
        chain::{Gap, Header, Lsn, Plan, RestoreState, Verdict, plan},
        database_copy::{Copy, existing, proven},
        instance::{Instance, Part, at_server},
        restoring,
        sessions::{Ended, end_once},
    },
    directory, left_out_data, left_out_words, listed,
    recovery_marker::refuse_foreign_recovery,
};
use crate::action::{Context, Effect, Failure, Perform};

/// Creates the action from its parameters, or returns what is wrong with them.
pub fn bind(parameters: &LogShippingApply) -> Result<Box<dyn Perform>, Fault> {
    let until = match parameters.until_lsn.as_deref().map(str::trim).filter(|text| !text.is_empty()) {
        Some(text) => Some(Lsn::parse(text).ok_or_else(|| {
            Fault::new(
                "BTN-0670",
                format!("until_lsn: {text:?} is no LSN"),
                "Write it as RESTORE HEADERONLY does: digits alone.",
            )
        })?),
        None => None,
    };
    Ok(Box::new(Apply { parameters: parameters.clone(), until }))
}

struct Apply {
    parameters: LogShippingApply,
    until: Option<Lsn>,
}

struct Look {
    copy: Copy,
    restored: RestoreState,
    plan: Plan,
}

impl Apply {
    fn at_server(&self) -> &str {
        self.parameters.directory_at_server.as_deref().unwrap_or(&self.parameters.directory)
    }

    async fn look(&self, instance: &mut Instance<'_>, context: &Context) -> Result<Look, Fault> {
        let LogShippingApply { database, directory, .. } = &self.parameters;
        let copy = existing(instance, database).await?;
        let restored = proven(instance, database).await?;
        refuse_foreign_recovery(instance, &copy, &restored)?;
        let directory_path = context.allowed_path(directory).await?.to_string_lossy().into_owned();
        let entries = directory::list(&directory_path, context).await.map_err(|why| {
            let message = format!("the directory {directory} cannot be read: {why}");
            Fault::new("BTN-0672", message, "Correct directory, or let the agent's user read it.")
        })?;
        let files = directory::headers(instance, self.at_server(), &entries, context).await?;
        Ok(Look { copy, plan: plan(&restored, &files, self.until), restored })
    }

    /// The log backups to apply, or why none may be applied.
    fn verdict(&self, look: &Look, label: &str) -> Result<Vec<Header>, Fault> {
        let database = &self.parameters.database;
        match &look.plan.verdict {
            Verdict::Nothing => Ok(Vec::new()),
            Verdict::Apply(_) if !look.copy.takes_logs() => {
                let message = format!(
                    "{label}: {database} is {} and takes no more log; not applied: {}",
                    look.copy.words(),
                    self.words(look)
                );
                Err(Fault::new(
                    "BTN-0667",
                    message,
                    "It was recovered before all log was applied: restore it again from a full backup.",
                ))
            }
            Verdict::Apply(headers) => Ok(headers.clone()),
            Verdict::Gap(gap) => Err(missing(database, gap)),
            Verdict::Damaged(header) => {
                let message =
                    format!("{database}: {} (LSN {} to {}) is damaged", header.place(), header.first, header.last);
                Err(Fault::new(
                    "BTN-0669",
                    format!("{message}; nothing was restored"),
                    "Copy it again from its source.",
                ))
            }
        }
    }

    fn words(&self, look: &Look) -> String {
        match &look.plan.verdict {
            Verdict::Nothing => format!("nothing beyond LSN {}", look.restored.applied),
            Verdict::Apply(headers) => {
                let (first, last) = (headers.first().expect("not empty"), headers.last().expect("not empty"));
                format!(
                    "{} log backups, {} to {} (LSN {} to {})",
                    headers.len(),
                    first.place(),
                    last.place(),
                    look.restored.applied,
                    last.last
                )
            }
            Verdict::Gap(gap) => format!("a gap: {gap}"),
            Verdict::Damaged(header) => format!("{} is damaged", header.place()),
        }
    }

    fn data(&self, from: Lsn, to: Lsn, applied: &[Header], plan: &Plan) -> Value {
        let one =
            |header: &Header| json!({ "file": header.place(), "first_lsn": header.first, "last_lsn": header.last });
        json!({
            "from_lsn": from, "lsn": to, "applied": listed(applied.iter().map(one).collect()),
            "applied_before": plan.applied_before, "left_out": left_out_data(&plan.left_out),
        })
    }
}

/// Names the LSNs and the files on both sides of the gap.
pub fn missing(database: &str, gap: &Gap) -> Fault {
    let message =
        format!("{database}: {gap}. A log backup that includes LSN {} is needed; nothing was restored", gap.needed);
    let remedy = match gap.other_fork() {
        Some(_) => {
            "Find the one that begins in the fork of what is there. Where there is none, begin again with a full backup that is \
             made after the primary has come up for the last time; without a primary, the database can only be brought online \
             without what is behind."
        }
        None => {
            "Find it (the primary's backup directory, the share, tape) and put it in the directory, then retry. A later \
             differential backup, restored by hand WITH NORECOVERY, closes the gap too. Without either the database can only be \
             brought online without what is behind the gap."
        }
    };
    Fault::new("BTN-0668", message, remedy)
}

#[async_trait]
impl Perform for Apply {
    async fn observe(&self, context: &Context) -> Result<Observation, Fault> {
        let mut instance = Instance::open(&self.parameters.connection, context).await?;
        let look = self.look(&mut instance, context).await?;
        let words = format!("{}{}", self.words(&look), left_out_words(&look.plan.left_out));
        Ok(match (self.verdict(&look, &instance.label()), &look.plan.verdict) {
            (_, Verdict::Nothing) => Observation::InPlace {
                note: format!(
                    "{}: all is applied, to LSN {}{}",
                    self.parameters.database,
                    look.restored.applied,
                    left_out_words(&look.plan.left_out)
                ),
            },
            (Ok(_), _) => Observation::Differs { change: format!("apply {words}") },
            (Err(fault), _) => Observation::Differs { change: format!("nothing can be applied: {}", fault.message) },
        })
    }

    async fn act(&self, context: &Context) -> Result<Effect, Failure> {
        let mut instance = Instance::open(&self.parameters.connection, context).await?;
        let look = self.look(&mut instance, context).await?;
        for left in &look.plan.left_out {
            context.output().line(format!("left out: {}: {}", left.place, left.why));
        }
        // All gaps are found here, before the first RESTORE.
        let headers = self.verdict(&look, &instance.label())?;
        let database = &self.parameters.database;
        let mut ended = Ended::default();
        if !headers.is_empty() && look.copy.standby {
            end_once(&mut instance, database, &mut ended).await?;
        }
        for (done, header) in headers.iter().enumerate() {
            if context.is_cancelled() {
                let message = format!(
                    "{database}: {done} of {} log backups were applied before the end of the step",
                    headers.len()
                );
                return Err(Failure::Unclear(Fault::new("BTN-0674", message, "Retry goes on from there.")));
            }
            let (path, part) = (at_server(self.at_server(), &header.file), Part { done, all: headers.len() });
            restoring::log(&mut instance, database, &path, header, part, &mut ended).await?;
        }
        let now = proven(&mut instance, database).await?.applied;
        let readers = if ended.count() > 0 { format!("; readers ended: {}", ended.words()) } else { String::new() };
        Ok(Effect {
            summary: format!(
                "{database}: {} log backups were applied, LSN {} to {now}{}{readers}",
                headers.len(),
                look.restored.applied,
                left_out_words(&look.plan.left_out)
            ),
            data: self.data(look.restored.applied, now, &headers, &look.plan),
            changed: Some(!headers.is_empty()),
        })
    }

    async fn found(&self, context: &Context) -> Result<Value, Fault> {
        let mut instance = Instance::open(&self.parameters.connection, context).await?;
        let look = self.look(&mut instance, context).await?;
        Ok(self.data(look.restored.applied, look.restored.applied, &[], &look.plan))
    }

    /// It continues from the last applied LSN.
    fn repeatable(&self) -> bool {
        true
    }
}
