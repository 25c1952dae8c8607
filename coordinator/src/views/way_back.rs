//! Finds the run that brings a detached or lost member back into replication.

use std::collections::BTreeMap;

use baton_engine::state::{Group, ReplicatedState};
use baton_model::{
    group,
    ids::{GroupName, MemberName, RunbookName},
    plan::RunbookKind,
    replication::StandbyProblem::{Broken, Down, MissingObjects, Paused, Stale, Writable},
    runbook::{Runbook, StepOperationDefinition},
    time::Moment,
};
use baton_planner::PlanRequest;
use baton_status::view::GroupView;

use crate::{
    admission::{RunAdmissionChecker, RunTrigger, automatic_plan},
    state::definitions,
};

pub(super) struct WayBack {
    runbook: RunbookName,
    to: Option<MemberName>,
    inputs: BTreeMap<String, String>,
    /// Whether the run also makes the member primary.
    pub moves_role: bool,
    /// Whether the run does so by a failover, which abandons the current primary's writes.
    is_failover: bool,
}

impl WayBack {
    /// Prefers a runbook that is no failover, then one whose own rules permit the run, and then one that does not move
    /// the primary role.
    pub fn find(
        state: &ReplicatedState,
        name: &GroupName,
        group: &Group,
        member: &MemberName,
        now: Moment,
    ) -> Option<Self> {
        let ways = group.definition.runbooks.keys().filter_map(|runbook| {
            Self::through(runbook, &*definitions::runbook_of(group, name.as_str(), runbook).ok()?, member)
        });
        let mut ways = Vec::from_iter(ways);
        // This plans nothing if there is no choice.
        ways.sort_by_cached_key(|way| (way.is_failover, way.is_ruled_out(state, group, now), way.moves_role));
        ways.into_iter().next()
    }

    fn is_ruled_out(&self, state: &ReplicatedState, group: &Group, now: Moment) -> bool {
        let request = self.request(now);
        let plan = definitions::group_of(group)
            .and_then(|definition| automatic_plan::plan_request(state, group, &definition, &request));
        plan.is_err_and(|fault| [btn::REQUIREMENTS_NOT_MET, btn::TARGET_INELIGIBLE].contains(&fault.code.as_str()))
    }

    fn request(&self, now: Moment) -> PlanRequest {
        PlanRequest { inputs: self.inputs.clone(), ..automatic_plan::request(&self.runbook, self.to.clone(), now) }
    }

    /// Returns `None` if the runbook cannot rejoin this member, or needs other inputs as well.
    fn through(name: &RunbookName, runbook: &Runbook, member: &MemberName) -> Option<Self> {
        runbook.all_steps().find_map(|step| {
            let StepOperationDefinition::Rejoined { member: named } = &step.work else { return None };
            let named = named.replace(' ', "");
            let (to, input) = match named.strip_prefix("${").and_then(|named| named.strip_suffix('}')) {
                None => (named == member.as_str()).then_some((None, None))?,
                Some("new.name") => (Some(member.clone()), None),
                Some(template) => {
                    // `input.X.name` refers to an input whose type is `member`.
                    let input = template.strip_prefix("input.")?;
                    (None, Some(runbook.inputs.get_key_value(input.strip_suffix(".name").unwrap_or(input))?.0))
                }
            };
            let inputs: BTreeMap<_, _> = input.map(|input| (input.clone(), member.to_string())).into_iter().collect();
            let is_enough = runbook.required_inputs().all(|input| inputs.contains_key(input));
            let moves_role = runbook.has_transfer();
            let is_failover = moves_role && runbook.kind == RunbookKind::Forced;
            is_enough.then(|| Self { runbook: name.clone(), to, inputs, moves_role, is_failover })
        })
    }

    /// A run that moves the role is only planned, so that pasting the command does not start it.
    pub fn command(&self, group: &GroupName) -> String {
        let verb = if self.moves_role { "plan" } else { "run" };
        let to = self.to.as_ref().map(|to| format!(" --to {to}")).unwrap_or_default();
        let inputs: String = self.inputs.iter().map(|(name, value)| format!(" -i {name}={value}")).collect();
        format!("baton {verb} {group} {}{to}{inputs}", self.runbook)
    }
}

/// Adds the command for each standby that only a rejoin can repair. Adds `--accept-data-loss` to each command that would
/// be refused without it. The flag still asks for the group's name.
pub fn complete_commands(
    view: &mut GroupView,
    state: &ReplicatedState,
    definition: &group::Group,
    admission: RunAdmissionChecker<'_>,
) {
    let Some(group) = state.groups.get(&view.name) else { return };
    for member in view.members.iter_mut().filter(|member| !member.way_back_moves) {
        let sampled = member.replication.as_ref().filter(|sampled| !member.primary && !sampled.needs_manual_repair);
        let problem = sampled.and_then(|sampled| sampled.problem);
        // With managed replication, a rejoin also starts the server, and paused replay has a cheaper remedy.
        let needs_rejoin = match problem {
            Some(Down) => definition.replication.is_some(),
            Some(Paused) => definition.replication.is_none(),
            other => matches!(other, Some(Stale | MissingObjects | Broken | Writable)),
        };
        if member.way_back.is_none() && !needs_rejoin {
            continue;
        }
        let way = WayBack::find(state, &view.name, group, &member.name, view.now);
        let Some(way) = way.filter(|way| !way.moves_role) else { continue };
        let request = way.request(view.now);
        let needs_acceptance = automatic_plan::plan_request(state, group, definition, &request).is_ok_and(|plan| {
            plan.loses_data || !admission.check_cached(&plan, RunTrigger::Operator).data_at_risk.is_empty()
        });
        member.way_back = Some(way.command(&view.name) + if needs_acceptance { " --accept-data-loss" } else { "" });
    }
}

#[cfg(test)]
mod tests {
    use baton_model::parse::parse_runbook;

    use super::*;

    fn command(text: &str) -> Option<String> {
        let runbook =
            parse_runbook("r.yaml", &format!("runbook: r\n{text}")).unwrap_or_else(|faults| panic!("{faults:#?}"));
        let way = WayBack::through(&"r".parse().expect("a name"), &runbook, &"b".parse().expect("a name"))?;
        Some(way.command(&"shop".parse().expect("a name")))
    }

    #[test]
    fn rejoin_that_moves_role_is_only_planned() {
        let rejoin = "steps:\n  - role.rejoined: { member: \"${new.name}\" }\n";
        assert_eq!(command(rejoin).as_deref(), Some("baton run shop r --to b"));
        assert_eq!(command(&format!("{rejoin}  - role.transfer: {{}}\n")).as_deref(), Some("baton plan shop r --to b"));
    }

    #[test]
    fn rejoin_command_passes_member_as_only_required_input() {
        let steps = "steps:\n  - role.rejoined: { member: \"${input.back}\" }\n";
        for kind in ["string", "member"] {
            let inputs = format!("inputs: {{ back: {{ type: {kind}, required: true }} }}\n");
            assert_eq!(command(&format!("{inputs}{steps}")).as_deref(), Some("baton run shop r -i back=b"));
        }
        assert_eq!(
            command(&format!("inputs: {{ back: {{ required: true }}, disk: {{ required: true }} }}\n{steps}")),
            None
        );
    }
}
