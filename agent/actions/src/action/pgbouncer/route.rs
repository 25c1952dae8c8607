//! `pgbouncer.route`: points entries at the primary, reloads and resumes PgBouncer, and checks the result.

use std::time::Duration;

use async_trait::async_trait;
use baton_model::{
    action::pgbouncer::PgBouncerRouteParams,
    outcome::{DryRunObservation, Fault},
};
use baton_platform::dial::{self, SystemResolver};
use serde_json::Value;

use super::{
    console::AdminConsole,
    ini::{DatabaseEntry, replace_hosts},
    survey::PoolerSurvey,
};
use crate::action::{
    ActionContext, ActionFailure, ActionSuccess, HostAction,
    file::{DesiredFileState, FileEdit, FileEditAction, FileEditInputs, FileOperationWorker, FileSnapshot},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// What keeps clients from the primary, as far as the action can change it.
struct RouteDifferences {
    changes: Vec<String>,
    /// Whether all of PgBouncer is paused.
    is_paused: bool,
}

async fn take_survey<'a>(params: &'a PgBouncerRouteParams, context: &ActionContext) -> Result<PoolerSurvey<'a>, Fault> {
    PoolerSurvey::take(&params.pooler, params.from.as_deref().unwrap_or(&params.primary), &params.primary, context)
        .await
}

/// Whether clients are seen to get through. The further checks are then omitted, because each adds to a log.
fn is_serving(survey: &PoolerSurvey<'_>) -> bool {
    let affected = survey.affected();
    !affected.is_empty() && affected.iter().all(|database| database.is_serving)
}

async fn find_differences(
    params: &PgBouncerRouteParams,
    survey: &PoolerSurvey<'_>,
    context: &ActionContext,
) -> Result<RouteDifferences, Fault> {
    let console = AdminConsole { pooler: &params.pooler, context };
    let is_paused = survey.loaded.is_some() && !is_serving(survey) && console.is_paused().await?;
    let describe = |entry: &DatabaseEntry| {
        format!("the entry {} points to {}, not to the primary {}", entry.name, entry.host, params.primary)
    };
    let mut changes: Vec<String> = survey.entries_to_move().into_iter().map(describe).collect();
    changes.extend(survey.find_unloaded());
    changes.extend(is_paused.then(|| "PgBouncer is paused".to_owned()));
    changes.extend(survey.names_to_resume().iter().map(|name| format!("the database {name} is paused")));
    Ok(RouteDifferences { changes, is_paused })
}

/// Finds what keeps clients from the primary, and is for an operator to change.
async fn check_obstacles(params: &PgBouncerRouteParams, survey: &PoolerSurvey<'_>) -> Result<(), Fault> {
    survey.find_unusable_entry().map_or(Ok(()), Err)?;
    let affected = survey.affected();
    if let Some(database) = affected.iter().find(|own| own.is_disabled && own.name == params.pooler.database) {
        let message = format!("the database {} is disabled in PgBouncer", database.name);
        return Err(Fault::new(btn::PGBOUNCER_UNAVAILABLE, message, "Run ENABLE on its admin console."));
    }
    // An alias has a probe of its own, and may be moved by a later step.
    if is_serving(survey) || !affected.iter().any(|database| survey.is_primary(&database.host, database.port)) {
        return Ok(());
    }
    // A login would need a password of the user's.
    let (host, port) = (params.primary.as_str(), params.pooler.server_port);
    let reason = match tokio::time::timeout(CONNECT_TIMEOUT, dial::connect(&SystemResolver, host, port)).await {
        Ok(Ok(_)) => return Ok(()),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no answer within {CONNECT_TIMEOUT:?}"),
    };
    let message = format!("PgBouncer's host cannot connect to {host} port {port}: {reason}");
    Err(Fault::new(btn::PGBOUNCER_UNAVAILABLE, message, "Check that the primary listens there, and the firewall."))
}

async fn observe(
    params: &PgBouncerRouteParams,
    survey: &PoolerSurvey<'_>,
    context: &ActionContext,
) -> Result<DryRunObservation, Fault> {
    let RouteDifferences { changes, .. } = find_differences(params, survey, context).await?;
    if !changes.is_empty() {
        return Ok(DryRunObservation::Differs { change: changes.join("; ") });
    }
    check_obstacles(params, survey).await?;
    let note = match survey.loaded {
        Some(_) => format!("PgBouncer sends clients to the primary {}", params.primary),
        None => "PgBouncer is not running; its files need no change".to_owned(),
    };
    Ok(DryRunObservation::InPlace { note })
}

/// Observes for a health probe. Unlike a step, which must not halt a move, it fails if PgBouncer is stopped.
pub async fn probe(params: &PgBouncerRouteParams, context: &ActionContext) -> Result<DryRunObservation, Fault> {
    let survey = take_survey(params, context).await?;
    match survey.loaded {
        Some(_) => observe(params, &survey, context).await,
        None => Err(AdminConsole { pooler: &params.pooler, context }.not_running()),
    }
}

/// Replaces a file's content, provided that it is still the one that was parsed.
#[derive(Clone)]
struct HostReplacement {
    path: String,
    parsed: Vec<u8>,
    changed: Vec<u8>,
}

#[async_trait]
impl FileEdit for HostReplacement {
    fn path(&self) -> &str {
        &self.path
    }

    fn desired_content(
        &self,
        original: &FileSnapshot,
        _: &FileEditInputs,
        _: &FileOperationWorker<'_>,
    ) -> Result<DesiredFileState, Fault> {
        if original.bytes.as_ref() != Some(&self.parsed) {
            let message = format!("cannot edit {}: another process has just changed it", self.path);
            return Err(Fault::new(btn::FILE_KEEPS_CHANGING, message, "Retry the step."));
        }
        Ok(DesiredFileState { bytes: self.changed.clone(), ..DesiredFileState::default() })
    }
}

/// The edits of the files, beginning with that of the main entry.
fn plan_edits(survey: &PoolerSurvey<'_>, primary: &str) -> Vec<HostReplacement> {
    let (entries, mut edits) = (survey.entries_to_move(), Vec::<HostReplacement>::new());
    for (path, parsed) in entries.iter().filter_map(|entry| survey.config.files.iter().find(|own| own.0 == entry.file))
    {
        if edits.iter().all(|edit| edit.path != *path) {
            let own: Vec<&DatabaseEntry> = entries.iter().copied().filter(|entry| entry.file == *path).collect();
            let changed = replace_hosts(parsed, &own, primary);
            edits.push(HostReplacement { path: path.clone(), parsed: parsed.clone(), changed });
        }
    }
    edits
}

async fn edit_and_reload(
    params: &PgBouncerRouteParams,
    survey: &mut PoolerSurvey<'_>,
    context: &ActionContext,
) -> Result<(), ActionFailure> {
    // A repair may find the main entry at the primary, and the others not yet there.
    if params.from.as_ref().is_some_and(|from| *from != params.primary) {
        survey.remember(&[], context).await?;
    }
    for edit in plan_edits(survey, &params.primary) {
        FileEditAction(edit).act(context).await?;
    }
    // PgBouncer does not show the entry `*`, so it is reloaded even if nothing seems to differ.
    if survey.loaded.is_some() && survey.config_fault.is_none() {
        AdminConsole { pooler: &params.pooler, context }.reload().await?;
    }
    Ok(())
}

#[async_trait]
impl HostAction for PgBouncerRouteParams {
    fn validate(&self) -> Result<(), Fault> {
        self.find_invalid_address()
            .map_or(Ok(()), |(message, remedy)| Err(Fault::new(btn::INVALID_PARAMS, message, remedy)))
    }

    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        observe(self, &take_survey(self, context).await?, context).await
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut survey = take_survey(self, context).await?;
        let RouteDifferences { changes, is_paused } = find_differences(self, &survey, context).await?;
        let reloaded = edit_and_reload(self, &mut survey, context).await;
        // Even after a failed edit: an error is better for clients than waiting for ever.
        survey.resume(is_paused, context).await?;
        reloaded?;
        match self.observe(context).await? {
            DryRunObservation::InPlace { note } if changes.is_empty() => {
                Ok(ActionSuccess::unchanged(note, Value::Null))
            }
            DryRunObservation::InPlace { note } => {
                Ok(ActionSuccess::changed(format!("{note}; before: {}", changes.join("; ")), Value::Null))
            }
            DryRunObservation::Differs { change: reason } | DryRunObservation::CannotTell { why: reason } => {
                let remedy = "Check PgBouncer's log for an error in its file, and that \"config\" is the file it uses.";
                Err(Fault::new(btn::PGBOUNCER_ENTRY_UNUSABLE, format!("after a reload, {reason}"), remedy).into())
            }
        }
    }

    fn acts_when_in_place(&self) -> bool {
        true
    }

    fn verifies_effect(&self) -> bool {
        true
    }
}
