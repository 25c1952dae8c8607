//! The `mssql.ag.set_mode` action, which sets a replica's availability mode and failover mode through the current
//! primary.
//!
//! Each statement sets one property. An asynchronous replica cannot have automatic failover (error 35211), so MANUAL is
//! set before ASYNCHRONOUS, and AUTOMATIC after SYNCHRONOUS.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use baton_model::{
    action::mssql::{AgAvailabilityMode as DesiredMode, AgFailoverMode, AgSetModeParams},
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};

use super::{
    decide::{check_no_split_brain, primary},
    replica_sessions::{AvailabilityGroupSessions, read_group_state},
    send::{
        SqlServerStatementOutcome, StatementResendThrottle, classify_result, format_last_error, send,
        unconfirmed_state_failure, wait_for_next_poll,
    },
    state::{
        AvailabilityGroupClusterType, AvailabilityGroupState, AvailabilityReplicaModes, ReplicaAvailabilityMode,
        ReplicaFailoverMode,
    },
};
use crate::{
    SqlServer,
    client::{
        number::{SqlServerErrorClass, class},
        text::{literal, name},
    },
};

#[async_trait]
impl HostAction<SqlServer> for AgSetModeParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let state = read_group_state(self, context).await?;
        let steps = pending_settings(self, &state)?;
        let replica = replica_name(self, &state);
        Ok(match steps.is_empty() {
            true => DryRunObservation::InPlace { note: format!("{replica}: {}", describe_modes(self)) },
            false => DryRunObservation::Differs { change: format!("{replica}: {}", steps.join(", then ")) },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let mut sessions = AvailabilityGroupSessions::open(self, context).await?;
        let mut sent: Vec<String> = Vec::new();
        let mut last: Option<Fault> = None;
        let mut throttle = StatementResendThrottle::default();
        loop {
            let state = sessions.read_state().await?;
            let replica = replica_name(self, &state);
            // If the primary has moved or is restarting, keep polling until the step times out.
            let pending = match pending_settings(self, &state) {
                Ok(steps) => steps,
                Err(fault) if fault.code == btn::AG_NO_PRIMARY && !sent.is_empty() => {
                    last = Some(fault);
                    vec![String::new()]
                }
                Err(fault) => return Err(fault.into()),
            };
            let Some(next) = pending.first() else {
                let summary = format!("{replica}: {} ({})", describe_modes(self), state.summary());
                let data = json!({ "replica": replica, "primary": state.primary().map(|one| &one.name), "set": sent });
                return Ok(ActionSuccess::changed_if(!sent.is_empty(), summary, data));
            };
            if let Some(target) =
                sessions.primary_target(&state).filter(|_| !next.is_empty() && throttle.try_send(next))
            {
                let sql = format!(
                    "ALTER AVAILABILITY GROUP {} MODIFY REPLICA ON {} WITH ({next});",
                    name(&self.group),
                    literal(&replica)
                );
                let result = send(&target, &sql, context).await;
                match classify_result(&result) {
                    SqlServerStatementOutcome::Accepted | SqlServerStatementOutcome::AlreadyUnderway => {
                        record_sent(&mut sent, next)
                    }
                    // Error 41140 means that the primary moved between the state check and the statement.
                    SqlServerStatementOutcome::Refused(fault)
                        if result.as_ref().err().and_then(|error| error.number()).map(class)
                            != Some(SqlServerErrorClass::WrongInstanceOrState) =>
                    {
                        return Err(fault.into());
                    }
                    SqlServerStatementOutcome::Uncertain(fault) | SqlServerStatementOutcome::Refused(fault) => {
                        context.progress(&fault.message, None);
                        record_sent(&mut sent, next);
                        last = Some(fault);
                    }
                }
            }
            if !wait_for_next_poll(context).await {
                let last_error = format_last_error(last);
                let message = format!(
                    "replica {replica}: could not confirm the change to {} before the step timed out or was \
                     cancelled.{last_error}",
                    describe_modes(self)
                );
                return Err(unconfirmed_state_failure(message));
            }
        }
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        let state = read_group_state(self, context).await?;
        let primary = state.primary().map(|one| &one.name);
        Ok(json!({ "replica": replica_name(self, &state), "primary": primary, "set": [] }))
    }
}

fn record_sent(sent: &mut Vec<String>, step: &str) {
    if !sent.iter().any(|one| one == step) {
        sent.push(step.to_owned());
    }
}

/// The replica's name in the group. For a connection without `server_name`, uses the name that the instance
/// reports.
fn replica_name(params: &AgSetModeParams, state: &AvailabilityGroupState) -> String {
    let reported = super::decide::target_replica(state).ok().map(|replica| replica.name.clone());
    params.replica.clone().or(reported).unwrap_or_else(|| params.connection.instance().to_owned())
}

fn describe_modes(params: &AgSetModeParams) -> String {
    let failover = params.failover.map(|mode| format!(", {}", failover_mode_keyword(mode))).unwrap_or_default();
    format!("{}{failover}", availability(params.availability).description())
}

fn availability(requested: DesiredMode) -> ReplicaAvailabilityMode {
    match requested {
        DesiredMode::Synchronous => ReplicaAvailabilityMode::Synchronous,
        DesiredMode::Asynchronous => ReplicaAvailabilityMode::Asynchronous,
    }
}

fn failover_mode_keyword(mode: AgFailoverMode) -> &'static str {
    match mode {
        AgFailoverMode::Automatic => "AUTOMATIC",
        AgFailoverMode::Manual => "MANUAL",
    }
}

/// The settings still to apply, in the order in which the server accepts them.
fn pending_settings(params: &AgSetModeParams, state: &AvailabilityGroupState) -> Result<Vec<String>, Fault> {
    check_no_split_brain(state)?;
    let primary = primary(state)?;
    let replica = replica_name(params, state);
    let Some(current) = primary.mode(&replica) else {
        let known = primary.modes.keys().cloned().collect::<Vec<_>>().join(", ");
        let message = format!("availability group {} has no replica {replica:?} (replicas: {known})", state.group);
        return Err(Fault::new(
            btn::AG_NOT_FOUND,
            message,
            "Use the name that SELECT @@SERVERNAME returns on that instance.",
        ));
    };
    if let Some(mode) = params.failover {
        let allowed = match primary.cluster {
            AvailabilityGroupClusterType::Wsfc => None,
            AvailabilityGroupClusterType::None if mode == AgFailoverMode::Manual => None,
            AvailabilityGroupClusterType::None => Some("only MANUAL"),
            AvailabilityGroupClusterType::External => Some("only EXTERNAL, because Pacemaker manages the group"),
        };
        if let Some(only) = allowed {
            let message = format!(
                "cannot set the failover mode: availability group {} has cluster type {}, and the supported \
                 mode is {only}",
                state.group,
                primary.cluster.description()
            );
            return Err(Fault::new(btn::AG_MODE_UNSUPPORTED, message, "Remove the `failover` parameter."));
        }
    }
    if params.availability == DesiredMode::Asynchronous && params.failover == Some(AgFailoverMode::Automatic) {
        let message = format!(
            "cannot set the modes of replica {replica}: an asynchronous replica cannot fail over \
             automatically (error 35211)"
        );
        return Err(Fault::new(btn::AG_MODE_UNSUPPORTED, message, "Set \"failover: manual\"."));
    }
    Ok(mode_transitions(current, availability(params.availability), params.failover))
}

fn mode_transitions(
    current: AvailabilityReplicaModes,
    wanted: ReplicaAvailabilityMode,
    failover: Option<AgFailoverMode>,
) -> Vec<String> {
    let mut steps = Vec::new();
    let mode = |wanted: ReplicaAvailabilityMode| format!("AVAILABILITY_MODE = {}", wanted.description());
    let is = |mode: AgFailoverMode| {
        current.failover.map(ReplicaFailoverMode::description) == Some(failover_mode_keyword(mode))
    };
    if wanted == ReplicaAvailabilityMode::Asynchronous {
        if current.failover == Some(ReplicaFailoverMode::Automatic) || failover.is_some_and(|wanted| !is(wanted)) {
            steps.push("FAILOVER_MODE = MANUAL".to_owned());
        }
        if current.availability != Some(wanted) {
            steps.push(mode(wanted));
        }
        return steps;
    }
    if current.availability != Some(wanted) {
        steps.push(mode(wanted));
    }
    if let Some(wanted) = failover.filter(|wanted| !is(*wanted)) {
        steps.push(format!("FAILOVER_MODE = {}", failover_mode_keyword(wanted)));
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mode_changes_never_combine_asynchronous_with_automatic_failover() {
        let current = |availability, failover| AvailabilityReplicaModes {
            availability: Some(availability),
            failover: Some(failover),
        };
        use ReplicaAvailabilityMode::{Asynchronous, Synchronous};
        use ReplicaFailoverMode::{Automatic, External, Manual};
        let (auto, manual) = (Some(AgFailoverMode::Automatic), Some(AgFailoverMode::Manual));
        let table: &[(AvailabilityReplicaModes, ReplicaAvailabilityMode, Option<AgFailoverMode>, &[&str])] = &[
            (
                current(Synchronous, Automatic),
                Asynchronous,
                None,
                &["FAILOVER_MODE = MANUAL", "AVAILABILITY_MODE = ASYNCHRONOUS_COMMIT"],
            ),
            (current(Synchronous, Manual), Asynchronous, manual, &["AVAILABILITY_MODE = ASYNCHRONOUS_COMMIT"]),
            (current(Synchronous, External), Asynchronous, None, &["AVAILABILITY_MODE = ASYNCHRONOUS_COMMIT"]),
            (current(Asynchronous, Manual), Asynchronous, manual, &[]),
            (
                current(Asynchronous, Manual),
                Synchronous,
                auto,
                &["AVAILABILITY_MODE = SYNCHRONOUS_COMMIT", "FAILOVER_MODE = AUTOMATIC"],
            ),
            (current(Synchronous, Manual), Synchronous, auto, &["FAILOVER_MODE = AUTOMATIC"]),
            (current(Synchronous, Automatic), Synchronous, None, &[]),
        ];
        for (current, wanted, failover, expected) in table {
            assert_eq!(
                mode_transitions(*current, *wanted, *failover),
                *expected,
                "{current:?} to {wanted:?} {failover:?}"
            );
        }
    }
}
