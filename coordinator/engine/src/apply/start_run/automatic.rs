//! Checks whether an automatic failover may start. The check is repeated against the committed state, so that a leader
//! that decided wrongly cannot start a failover.

use baton_model::{author::ChangeActor, outcome::Fault, plan::ExecutionPlan};

use crate::{level::GatedClusterFeature, state::ReplicatedState};

use super::super::{LogApplyContext, group_not_found};

pub(super) fn check_automatic_start(
    state: &ReplicatedState,
    context: &LogApplyContext<'_>,
    plan: &ExecutionPlan,
) -> Result<(), Fault> {
    let name = &plan.group;
    let group = state.groups.get(name).ok_or_else(|| group_not_found(name))?;
    let refuse = |code: &str, message: String, remedy: String| Err(Fault::new(code, message, remedy));
    if !matches!(context.author.who, ChangeActor::Coordinator(_)) {
        return refuse(
            btn::NOT_A_COORDINATOR,
            format!("{} asked for an automatic failover of {name}.", context.author.who),
            "Only coordinators can start an automatic failover. Start the runbook manually.".to_owned(),
        );
    }
    if group.definition.automatic.as_ref().is_none_or(|rule| rule.runbook != plan.runbook) {
        return refuse(
            btn::RUNBOOK_NOT_AUTOMATIC,
            format!("group {name} is not configured to start {runbook} automatically.", runbook = plan.runbook),
            "Change \"automatic\" in the group file and apply it.".to_owned(),
        );
    }
    if let Some(paused) = &group.automatic.paused {
        return refuse(
            btn::AUTOMATIC_PAUSED,
            format!("automatic failover of {name} is paused by {}: {}.", paused.who, paused.why),
            format!("Resume it with \"baton auto resume {name}\"."),
        );
    }
    if let Some(limited) = &group.automatic.limited {
        return refuse(
            btn::AUTOMATIC_DISARMED,
            format!(
                "automatic failover of {name} has been disarmed since the automatic run {} ({}).",
                limited.by, limited.why
            ),
            format!("Fail back, or rearm it with \"baton auto rearm {name} --reason …\"."),
        );
    }
    let cooldown = group.cooldown_refusal(name, context.author.when);
    cooldown.filter(|_| !state.level.has(GatedClusterFeature::CooldownByLeader)).map_or(Ok(()), Err)
}
