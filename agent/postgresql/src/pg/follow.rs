//! The `pg.follow` action, which makes a PostgreSQL server a standby of another server by the least invasive method
//! that works.
//!
//! The action first starts the server as a standby and checks whether it streams WAL. If it does not, the action uses
//! `pg_rewind` or a new base backup, provided the step allows that. No method discards WAL that the upstream lacks, unless
//! the order permits it.
//!
//! The action does not try to predict which method is needed, because `pg_control` may be stale, and `pg_rewind` has
//! been seen to report "no rewind required" for a diverged server.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction, context::is_valid_file_name};
use baton_model::{
    action::pg::{PgFollowParams, PgRejoinMethod},
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};

use super::server::{
    conninfo::{application_name, conninfo_value},
    open_session,
    recovery_limits::describe_low_limit,
    state::read_standby_state,
    tablespaces::forget_lost_tablespaces,
    tls_options::remove_inherited,
};
use crate::{
    PostgreSql,
    postmaster::{LocalPgServer, LocalPgServerStatus, PgServerMode},
};

mod context;
mod copy;
mod copy_limits;
mod discard;
mod diverged_wal;
mod divergence;
mod forecast;
mod host_files;
mod in_place;
mod join;
mod missing_wal;
mod resume;
mod rewind;
mod stalled_replay;
mod start_failure;

use context::{PgFollowContext, find_server};
use join::StandbyStartOutcome;
use stalled_replay::{WalReplayStallReason, replay_hold};

/// The `wal_retrieve_retry_interval` to set on the standby. It must be shorter than `RECEIVER_STABLE_TIME`.
///
/// If the upstream rejects the standby, the WAL receiver restarts at this interval. Baton sees that restart, and so
/// does not mistake the standby for one that is streaming.
pub(super) const WAL_RETRY_INTERVAL: &str = "100ms";

/// Fails for a standby on which a DBA is recovering to a point in time. Following would replay past that point.
fn check_no_recovery_target(server: &LocalPgServer, status: &LocalPgServerStatus) -> Result<(), Fault> {
    if !status.stays_standby() || server.rewind_marker_path().exists() {
        return Ok(());
    }
    let Some(target) = server.recovery_targets().pop() else { return Ok(()) };
    let message = format!("{} is left alone, because {target} is set", server.name);
    let remedy = "When you have finished the recovery, remove the setting, stop the server, and rejoin it.";
    Err(Fault::new(btn::PG_STANDBY_NOT_STARTED, message, remedy))
}

fn next_method(method: PgRejoinMethod) -> PgRejoinMethod {
    match method {
        PgRejoinMethod::Follow => PgRejoinMethod::Rewind,
        PgRejoinMethod::Rewind | PgRejoinMethod::Copy => PgRejoinMethod::Copy,
    }
}

#[async_trait]
impl HostAction<PostgreSql> for PgFollowParams {
    /// Rejects a standby name with characters that would break the connection string, in which it is used as
    /// `application_name`.
    fn validate(&self) -> Result<(), Fault> {
        if is_valid_file_name(&self.name) {
            return Ok(());
        }
        let message = format!("{:?} is not a valid standby name", self.name);
        Err(Fault::new(btn::INVALID_PARAMS, message, "Use only letters, digits, '.', '-' and '_', as in ${host.name}."))
    }

    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        if let Some(server) = in_place::find_empty_server(self, context).await? {
            let target = PgFollowContext::new(self, &server, context).await?;
            target.upstream.identify_system().await?;
            target.check_host_files_are_movable().await?;
            let (data, upstream) = (server.data.display(), target.address());
            let change =
                format!("fill {data} with a copy of {upstream}, including any configuration file or key that it lacks");
            return Ok(DryRunObservation::Differs { change });
        }
        let server = find_server(self, context).await?;
        let status = server.inspect(context.lookup_timeout()).await?;
        let target = PgFollowContext::new(self, &server, context).await?;
        // Commits on a new primary wait for this standby, so do not spend time on a connection to the upstream.
        if context.task().is_some() && (server.is_replication_stopped() || status.mode() == PgServerMode::Down) {
            let change = format!("make {} a standby of {}: {}", server.name, target.address(), status.describe());
            return Ok(DryRunObservation::Differs { change });
        }
        let needs_copy = |damage: &str| DryRunObservation::Differs {
            change: format!("replace all data of {} with a copy of {}: {damage}", server.name, target.address()),
        };
        if let Some(loss) = target.find_lost_tablespace(&status).await? {
            return Ok(needs_copy(&loss));
        }
        // Read the standby's `application_name`, because synchronous replication identifies a standby only by that
        // name.
        let conninfo = server.auto_conf_value("primary_conninfo").unwrap_or_default();
        let is_named = application_name(&conninfo).as_ref() == Some(&self.name);
        let has_current_login =
            target.upstream.conninfo.is_passfile_current() && conninfo_value(&conninfo, "password").is_none();
        let lacks_socket = target.needs_restart_for_socket(&status).await;
        let is_running = status.is_running_standby() && has_current_login && !lacks_socket;
        if is_running && is_named {
            let session = match open_session(&server, &status, context).await {
                Err(fault) if fault.code == btn::PG_LOGINS_FAIL => return Ok(needs_copy(&fault.message)),
                session => session?,
            };
            let needs_restart = read_standby_state(&session).await?.is_paused
                && describe_low_limit(&server, &session, context).await.is_some();
            if !needs_restart && target.is_streaming_on_newest_timeline(&session).await? {
                return Ok(DryRunObservation::InPlace {
                    note: format!("{} follows {}", server.name, target.address()),
                });
            }
        }
        // Connect to the upstream now, so that a dry run detects an unreachable upstream before the primary role has
        // moved.
        let upstream_identity = target.upstream.identify_system().await?;
        let is_configured = conninfo == target.upstream.conninfo.format_primary_conninfo(&self.name);
        if is_running && is_configured && upstream_identity.system == status.control.system {
            let (session, own) = (open_session(&server, &status, context).await?, server.timeline(&status.control));
            // The newest timeline may be an abandoned one from the archive.
            if own == upstream_identity.timeline
                && server.newest_timeline() > own
                && target.is_streaming(&session, own).await?
            {
                return Ok(DryRunObservation::InPlace {
                    note: format!("{} follows {}", server.name, target.address()),
                });
            }
            let fork = target.upstream.find_fork_point(&upstream_identity, own).await?;
            let hold =
                replay_hold(&session, &read_standby_state(&session).await?, (own, fork), &upstream_identity).await?;
            if let Some(hold @ WalReplayStallReason::Delayed) = hold {
                return Ok(DryRunObservation::InPlace { note: target.describe_hold(&hold) });
            }
        }
        let foreign = if upstream_identity.system == status.control.system {
            ""
        } else {
            ", which has a different system identifier"
        };
        let allowed = match self.at_worst {
            PgRejoinMethod::Follow => "",
            PgRejoinMethod::Rewind => "; changes that only it has may be discarded",
            PgRejoinMethod::Copy => "; all of its data may be replaced",
        };
        let warnings = if context.task().is_none() { target.rebuild_warnings().await } else { String::new() };
        let (name, upstream) = (&server.name, target.address());
        let restart = if lacks_socket { "; it is restarted, because its Unix socket is missing" } else { "" };
        let change =
            format!("make {name} a standby of {upstream}{foreign}{restart}{allowed}{warnings}: {}", status.describe());
        Ok(DryRunObservation::Differs { change })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let empty = in_place::find_empty_server(self, context).await?;
        if let Some(server) = &empty {
            let target = PgFollowContext::new(self, server, context).await?;
            let reason = "its data directory is empty or incomplete";
            target.check_discard().await?;
            target.rebuild(&target.upstream.identify_system().await?, reason).await?;
        }
        let server = find_server(self, context).await?;
        let status = server.inspect(context.lookup_timeout()).await?;
        let target = PgFollowContext::new(self, &server, context).await?;
        if status.mode() == PgServerMode::Writable && !status.is_starting() {
            let message =
                format!("cannot make {} a standby while it accepts writes: {}", server.name, status.describe());
            return Err(Fault::new(btn::PG_START_FAILED, message, "Stop it with pg.stop first.").into());
        }
        if empty.is_none() {
            check_no_recovery_target(&server, &status)?;
        }
        let upstream_identity = target.upstream.identify_system().await?;
        let (mut method, mut reason) = (PgRejoinMethod::Follow, String::new());
        if empty.is_some() {
            (method, reason) = (PgRejoinMethod::Copy, "its data directory was empty or incomplete".to_owned());
        } else if upstream_identity.system != status.control.system {
            reason = format!("{} has a different system identifier than {}", target.address(), server.name);
            method = PgRejoinMethod::Copy;
        } else if server.rewind_marker_path().exists() {
            reason = format!("a rewind or copy of {} was interrupted, so it needs a new base backup", server.name);
            method = PgRejoinMethod::Copy;
        } else if let Some(loss) = target.find_lost_tablespace(&status).await? {
            // A repair would fill the bare mount point.
            if self.limit_rebuilds && !self.in_place {
                let message = format!("PostgreSQL server {} cannot be a standby: {loss}", server.name);
                return Err(
                    Fault::new(btn::PG_CANNOT_FOLLOW, message, "Then run \"baton rejoin GROUP MEMBER\".").into()
                );
            }
            (method, reason) = (PgRejoinMethod::Copy, loss);
        }
        let (mut is_damaged, mut may_discard) = (false, empty.is_some());
        while method <= self.at_worst {
            if method > PgRejoinMethod::Follow && !may_discard {
                target.check_discard().await?;
                may_discard = true;
            }
            let obstacle = match method {
                PgRejoinMethod::Follow => None,
                // `pg_rewind` would find nothing to do, and WAL from the upstream may keep the server from starting.
                PgRejoinMethod::Rewind
                    if method < self.at_worst && target.is_on_timeline(&upstream_identity).await? =>
                {
                    // A copy onto a mount point, or with `--delta`, keeps none of the old files.
                    target.save_diverged_wal(&status).await;
                    Some(format!("{reason}, and pg_rewind needs different timelines"))
                }
                PgRejoinMethod::Rewind => match target.rewind().await {
                    // `pg_rewind` needs checksums or `wal_log_hints` and a server that starts, but a base backup needs
                    // neither.
                    Err(ActionFailure::Failed(fault)) if method < self.at_worst => Some(fault.message),
                    rewound => rewound.map(|()| None)?,
                },
                PgRejoinMethod::Copy if empty.is_some() => None,
                PgRejoinMethod::Copy => {
                    target.rebuild(&upstream_identity, &reason).await?;
                    forget_lost_tablespaces(&server).map(|()| None)?
                }
            };
            let outcome = match obstacle {
                // A restore program may have used the wrong backup.
                None if server.control(context.lookup_timeout()).await?.system != upstream_identity.system => {
                    StandbyStartOutcome::Impossible("the restored copy has a different system identifier".to_owned())
                }
                Some(obstacle) => StandbyStartOutcome::Impossible(obstacle),
                None => match target.join(&upstream_identity).await {
                    // Its files are damaged, and only a new copy is sure to replace them.
                    Err(ActionFailure::Failed(fault)) if fault.code == btn::PG_LOGINS_FAIL => {
                        is_damaged = true;
                        StandbyStartOutcome::Impossible(fault.message)
                    }
                    joined => joined?,
                },
            };
            let how = match method {
                PgRejoinMethod::Follow => "as it is",
                PgRejoinMethod::Rewind => "after a rewind",
                PgRejoinMethod::Copy => "as a new copy",
            };
            let done = |summary| ActionSuccess::changed(summary, json!({ "how": how, "why": reason }));
            reason = match outcome {
                StandbyStartOutcome::Streaming => {
                    return Ok(done(format!("{} follows {} {how}", server.name, target.address())));
                }
                StandbyStartOutcome::ReplayHeld(hold @ WalReplayStallReason::Delayed) => {
                    return Ok(done(target.describe_hold(&hold)));
                }
                StandbyStartOutcome::ReplayHeld(hold) => return Err(target.hold_fault(&hold).into()),
                StandbyStartOutcome::Impossible(reason) => reason,
            };
            context.output().line(format!("{}: {reason}", server.name));
            if method == PgRejoinMethod::Copy || context.is_cancelled() {
                break;
            }
            method = if is_damaged { PgRejoinMethod::Copy } else { next_method(method) };
        }
        // Do not advise a method that would be refused. An upstream that is a standby may merely be behind.
        if !may_discard && !context.is_cancelled() && target.upstream.is_in_recovery().await.is_ok_and(|is| !is) {
            target.check_discard().await?;
        }
        let message = format!("PostgreSQL server {} cannot follow {}: {reason}", server.name, target.address());
        let remedy = "To allow pg_rewind, set \"at_worst: rewind\" in the step; to allow a new base backup, set \
         \"at_worst: copy\". Or run the \"rejoin\" runbook.";
        Err(Fault::new(btn::PG_CANNOT_FOLLOW, message, remedy).into())
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        // An earlier attempt may have ended after the standby connected.
        let server = find_server(self, context).await?;
        copy_limits::forget_attempts(&server);
        remove_inherited(context)?;
        if server.has_saved_wal_sources() {
            PgFollowContext::new(self, &server, context).await?.resume_wal_sources().await?;
        }
        Ok(json!({ "how": "as it is", "why": "" }))
    }
}
