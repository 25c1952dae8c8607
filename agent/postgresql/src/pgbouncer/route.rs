//! `pgbouncer.route`: points entries at the primary, reloads and resumes PgBouncer, and checks the result.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use baton_agent_files::{
    DesiredFileState, FileEdit, FileEditAction, FileEditInputs, FileOperationWorker, FileSnapshot,
};
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction, PollBackoff};
use baton_model::{
    action::pgbouncer::PgBouncerRouteParams,
    outcome::{DryRunObservation, Fault},
};
use baton_platform::dial::{self, SystemResolver};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;

use super::{
    console::AdminConsole,
    ini::{DatabaseEntry, replace_hosts},
    survey::{PoolerSurvey, WILDCARD, is_alias},
};
use crate::PostgreSql;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a cached name or a failed login to expire. By default, PgBouncer keeps both for 15 seconds.
const EXPIRY_WAIT_MAX: Duration = Duration::from_secs(20);
/// The time that a step keeps after such a wait, to resume PgBouncer and to report.
const FINISH_TIME: Duration = Duration::from_secs(5);
/// How long a connection through an address that follows the primary may stay busy before it counts as dead.
const RELEASE_WAIT: Duration = Duration::from_millis(200);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// A lock for each `pgbouncer.ini`, because groups that share one may move at the same time.
static FILE_LOCKS: Mutex<BTreeMap<Option<String>, Arc<tokio::sync::Mutex<()>>>> = Mutex::new(BTreeMap::new());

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

fn is_move(params: &PgBouncerRouteParams) -> bool {
    params.from.as_ref().is_some_and(|from| *from != params.primary)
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
    // While the name itself leads to a standby, so would a new connection.
    if survey.find_unmoved_host().is_none() {
        let cached = survey.find_misdirected(|own| if own.is_cache_valid { &own.cached } else { &[] });
        let stale = survey.find_misdirected(|own| &own.connected_to).into_iter().chain(cached).next();
        changes.extend(stale.map(|(own, address)| format!("PgBouncer still sends {} to {address}", own.name)));
    }
    let blocked = survey.routed().filter(|own| own.is_stalled && own.has_outdated);
    changes.extend(blocked.map(|own| format!("connections to an earlier primary fill the pool of {}", own.name)));
    changes.extend(is_paused.then(|| "PgBouncer is paused".to_owned()));
    let paused = survey.names_to_resume(is_move(params));
    changes.extend(paused.iter().map(|name| format!("the database {name} is paused")));
    Ok(RouteDifferences { changes, is_paused })
}

/// Finds what keeps clients from the primary, and is for an operator to change.
async fn check_obstacles(params: &PgBouncerRouteParams, survey: &PoolerSurvey<'_>) -> Result<(), Fault> {
    survey.find_unusable_entry().map_or(Ok(()), Err)?;
    let affected = survey.affected();
    if let Some(database) = survey.routed().find(|own| own.is_disabled) {
        let message = format!("the database {} is disabled in PgBouncer", database.name);
        return Err(Fault::new(btn::PGBOUNCER_UNAVAILABLE, message, "Run ENABLE on its admin console."));
    }
    // The user's own name may be moved by a later step of the move.
    if let Some(host) = survey.find_unmoved_host().filter(|host| !is_move(params) || is_alias(&params.pooler, host)) {
        let message = format!("on PgBouncer's host, {host} leads to a standby, not to the primary {}", params.primary);
        let remedy = "Point it at the primary. In \"use\", list dns@1 before pgbouncer@1.";
        return Err(Fault::new(btn::PGBOUNCER_UNAVAILABLE, message, remedy));
    }
    // A virtual IP has a probe of its own, and may be moved by a later step.
    if is_serving(survey) || !affected.iter().any(|database| survey.is_primary(&database.host, database.port)) {
        return Ok(());
    }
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
    let mut note = match (&survey.loaded, survey.find_unmoved_host()) {
        (Some(_), None) => format!("PgBouncer sends clients to the primary {}", params.primary),
        (Some(_), Some(host)) => format!("PgBouncer sends clients to {host}, which does not lead to the primary yet"),
        (None, _) => "PgBouncer is not running; its files need no change".to_owned(),
    };
    if let Some(fault) = survey.find_unlisted_process(context).await {
        // A move must go on, because the other clients depend on it.
        if !is_move(params) {
            return Err(fault);
        }
        note = format!("{}. {}", fault.message, fault.remedy.trim_end_matches('.'));
    }
    let staying = survey.names_not_following();
    if !staying.is_empty() {
        note += &format!("; not following the primary: {}", staying.join(", "));
    }
    Ok(DryRunObservation::InPlace { note })
}

/// Observes for a health probe. Unlike a step, which must not halt a move, it fails if PgBouncer is stopped.
pub async fn probe(params: &PgBouncerRouteParams, context: &ActionContext) -> Result<DryRunObservation, Fault> {
    let (mut survey, console) = (take_survey(params, context).await?, AdminConsole { pooler: &params.pooler, context });
    // The agent's disk says nothing about the route, and the next check tries again.
    survey.remember_if_in_place(context).await.ok();
    if survey.loaded.is_none() {
        return Err(console.not_running());
    }
    let observed = observe(params, &survey, context).await?;
    if let DryRunObservation::InPlace { .. } = observed {
        survey.find_stopped_process().map_or(Ok(()), Err)?;
        // No step checks this, so that the key of a newer PgBouncer cannot block a move.
        if let Some((entry, key)) = survey.config.entries.iter().find_map(|own| Some((own, own.unknown_key.as_ref()?)))
        {
            let message = format!("the entry {} in {} has the unknown key {key}", entry.name, entry.file);
            let remedy = "Correct it: PgBouncer could not reload the file after a move.";
            return Err(Fault::new(btn::PGBOUNCER_ENTRY_UNUSABLE, message, remedy));
        }
        // A step cannot check this, because clients have waited for it.
        if let Some(database) = survey.routed().find(|own| own.is_stalled) {
            let message = format!("clients of {} wait, and PgBouncer has no connection to the primary", database.name);
            return Err(Fault::new(btn::PGBOUNCER_UNAVAILABLE, message, "Check its log."));
        }
        if let Some(login) = &params.pooler.login {
            console.check_login(login).await?;
        }
    }
    Ok(observed)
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
    if is_move(params) {
        survey.remember_start(Vec::new(), context).await?;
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

fn expiry_deadline(context: &ActionContext) -> Instant {
    Instant::now() + context.time_left().saturating_sub(FINISH_TIME).min(EXPIRY_WAIT_MAX)
}

/// Makes PgBouncer drop the old address of a name that follows the primary. It looks a name up only for a new
/// connection, and only after its cached address has expired. No command clears that cache.
async fn drop_old_addresses(
    params: &PgBouncerRouteParams,
    first: &PoolerSurvey<'_>,
    context: &ActionContext,
) -> Result<(), Fault> {
    let must_wait = |survey: &PoolerSurvey<'_>| match survey.find_unmoved_host() {
        Some(host) => is_alias(&params.pooler, host),
        None => survey.find_misdirected(|own| &own.cached).iter().any(|(own, _)| own.is_cache_valid),
    };
    let (deadline, mut backoff, mut later) = (expiry_deadline(context), PollBackoff::up_to(POLL_INTERVAL_MAX), None);
    while must_wait(later.as_ref().unwrap_or(first)) && Instant::now() < deadline && backoff.pause(context).await {
        later = Some(take_survey(params, context).await?);
    }
    let survey = later.as_ref().unwrap_or(first);
    // PgBouncer rounds the time to expiry down to whole seconds.
    if !survey.find_misdirected(|own| &own.cached).is_empty() {
        context.sleep(Duration::from_secs(1)).await;
    }
    for (database, _) in survey.find_misdirected(|own| &own.connected_to) {
        AdminConsole { pooler: &params.pooler, context }.reconnect(&database.name).await?;
    }
    Ok(())
}

/// Closes the connections to a lost primary. Without TCP timeouts, they would hang and occupy the pool for hours.
/// PgBouncer can close a busy connection only together with all others of its database.
async fn close_dead_connections(
    params: &PgBouncerRouteParams,
    first: &PoolerSurvey<'_>,
    context: &ActionContext,
) -> Result<(), Fault> {
    let console = AdminConsole { pooler: &params.pooler, context };
    let mut suspects = first.affected();
    suspects.retain(|own| own.has_outdated || !own.connected_to.is_empty());
    suspects.retain(|own| is_move(params) || own.is_stalled || !first.is_primary(&own.host, own.port));
    if suspects.is_empty() {
        return Ok(());
    }

    // A reload marks a connection as outdated only if its entry has changed.
    let mut deadline = Instant::now();
    for database in first.routed().filter(|own| is_move(params) && !first.is_primary(&own.host, own.port)) {
        console.reconnect(&database.name).await?;
        deadline = Instant::now() + RELEASE_WAIT;
    }

    let mut backoff = PollBackoff::up_to(RELEASE_WAIT);
    loop {
        let mut dead = console.show().await?.unwrap_or_default().databases;
        dead.retain(|own| own.has_outdated && suspects.iter().any(|suspect| suspect.name == own.name));
        dead.retain(|own| is_move(params) || own.is_stalled);
        if dead.is_empty() || Instant::now() >= deadline || !backoff.pause(context).await {
            for database in &dead {
                console.kill(database).await?;
            }
            return Ok(());
        }
    }
}

/// Observes after a reload, and also checks the entry `*` and the login.
async fn verify(params: &PgBouncerRouteParams, context: &ActionContext) -> Result<DryRunObservation, Fault> {
    let (mut survey, console) = (take_survey(params, context).await?, AdminConsole { pooler: &params.pooler, context });
    survey.remember_if_in_place(context).await?;
    let observed = observe(params, &survey, context).await?;
    if survey.loaded.is_none() || !matches!(observed, DryRunObservation::InPlace { .. }) {
        return Ok(observed);
    }
    if let Some(entry) = survey.config.entries.iter().find(|entry| entry.name == WILDCARD)
        && survey.reaches_primary(&entry.host, entry.port)
        && let Some(host) = console.wildcard_hosts().await?.into_iter().find(|host| *host != entry.host)
    {
        return Ok(DryRunObservation::Differs {
            change: format!("PgBouncer still sends * to {host}, unlike its file"),
        });
    }
    let is_paused = survey.routed().any(|own| own.is_paused && own.name == params.pooler.database);
    if let Some(login) = params.pooler.login.as_ref().filter(|_| !is_paused && survey.find_unmoved_host().is_none()) {
        let (deadline, mut backoff) = (expiry_deadline(context), PollBackoff::up_to(POLL_INTERVAL_MAX));
        while let Err(fault) = console.check_login(login).await {
            if fault.is_refusal() || Instant::now() >= deadline || !backoff.pause(context).await {
                return Err(fault);
            }
        }
    }
    Ok(observed)
}

#[async_trait]
impl HostAction<PostgreSql> for PgBouncerRouteParams {
    fn validate(&self) -> Result<(), Fault> {
        self.find_invalid_address()
            .map_or(Ok(()), |(message, remedy)| Err(Fault::new(btn::INVALID_PARAMS, message, remedy)))
    }

    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        observe(self, &take_survey(self, context).await?, context).await
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let path = self.pooler.config.clone();
        let lock = FILE_LOCKS.lock().entry(path).or_default().clone();
        // Held across `.await`, from reading the files until they are reloaded. The holder's timeout bounds the wait.
        let editing = lock.lock().await;
        let mut survey = take_survey(self, context).await?;
        let RouteDifferences { changes, is_paused } = find_differences(self, &survey, context).await?;
        let reloaded = edit_and_reload(self, &mut survey, context).await;
        drop(editing);
        let mut dropped = drop_old_addresses(self, &survey, context).await;
        // PgBouncer refuses KILL while all of it is paused.
        if reloaded.is_ok() && dropped.is_ok() && !is_paused {
            dropped = close_dead_connections(self, &survey, context).await;
        }
        // Even after a failed edit: an error is better for clients than waiting for ever.
        let paused = survey.names_to_resume(is_move(self));
        survey.resume(is_paused, &paused, context).await?;
        reloaded?;
        dropped?;
        match verify(self, context).await? {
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
