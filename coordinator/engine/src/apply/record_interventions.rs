//! Records interventions: actions that an agent took on its own initiative. Repeated reports are deduplicated.

use baton_model::{assignment::AgentIntervention, ids::HostName, outcome::Fault};

use crate::{
    command::ProposalResult,
    state::{
        ReplicatedState,
        automatic::{ALERTS_MAX, AgentInterventionAlert},
    },
};

use super::{LogApplyContext, confirm_cause::truncate_text};

/// Maximum number of interventions (actions that an agent took on its own initiative) in one log entry.
const INTERVENTIONS_MAX: usize = 64;

/// Returns whether the host reports any action taken by its agent that is not recorded yet and that concerns one of the
/// host's groups.
pub(super) fn has_new_interventions(
    state: &ReplicatedState,
    host: &HostName,
    interventions: &[AgentIntervention],
) -> bool {
    interventions.iter().any(|intervention| {
        let group = state.groups.get(&intervention.group).filter(|group| group.definition.hosts.contains(host));
        group.is_some_and(|group| {
            group.alerts.heard.get(host).is_none_or(|last_number| intervention.number > *last_number)
        })
    })
}

pub(super) fn record(
    state: &mut ReplicatedState,
    context: &LogApplyContext<'_>,
    host: &HostName,
    interventions: &[AgentIntervention],
) -> Result<ProposalResult, Fault> {
    if interventions.len() > INTERVENTIONS_MAX {
        return Err(Fault::new(
            btn::REPORT_TOO_LARGE,
            format!(
                "{host} reported {count} interventions at once; the limit is {INTERVENTIONS_MAX}.",
                count = interventions.len()
            ),
            "This is a defect; report it.",
        ));
    }
    let mut recorded = false;
    for intervention in interventions {
        // Ignore the agent's action if the group no longer exists, or if the reporting host is not in the group.
        let Some(group) = state.groups.get_mut(&intervention.group) else { continue };
        if !group.definition.hosts.contains(host) {
            continue;
        }
        let last_number = group.alerts.heard.entry(host.clone()).or_default();
        if intervention.number <= *last_number {
            continue;
        }
        *last_number = intervention.number;
        if group.alerts.latest.len() == ALERTS_MAX {
            group.alerts.latest.pop_front();
        }
        let intervention = AgentIntervention { what: truncate_text(&intervention.what), ..intervention.clone() };
        group.alerts.latest.push_back(AgentInterventionAlert {
            host: host.clone(),
            deed: intervention,
            recorded: context.author.when,
        });
        recorded = true;
    }
    Ok(if recorded { ProposalResult::Done } else { ProposalResult::Already })
}
