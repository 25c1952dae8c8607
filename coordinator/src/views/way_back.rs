//! Finds the run that brings a detached or lost member back into replication.

use std::{collections::BTreeMap, sync::Arc};

use baton_decision::{GroupSnapshot, admission::RunTrigger, definitions};
use baton_model::{
    ids::{GroupName, MemberName, RunbookName},
    outcome::Fault,
    plan::{ExecutionPlan, RunbookKind},
    replication::StandbyProblem::{Broken, Down, MissingObjects, Paused, Stale, Writable},
    runbook::{Runbook, StepOperationDefinition},
};
use baton_planner::PlanRequest;
use baton_status::view::GroupView;

struct WayBack {
    runbook: RunbookName,
    to: Option<MemberName>,
    inputs: BTreeMap<String, String>,
    /// Whether the run also makes the member primary.
    moves_role: bool,
    /// Whether the run does so by a failover, which abandons the current primary's writes.
    is_failover: bool,
}

impl WayBack {
    /// Prefers a runbook that is no failover, then one whose own rules permit the run, and then one that does not move
    /// the primary role.
    fn find(snapshot: &GroupSnapshot, member: &MemberName) -> Option<Self> {
        let (name, group) = (snapshot.name(), snapshot.group());
        let ways = group.definition.runbooks.keys().filter_map(|runbook| {
            Self::through(runbook, &*definitions::runbook_of(group, name.as_str(), runbook).ok()?, member)
        });
        let mut ways = Vec::from_iter(ways);
        // This plans nothing if there is no choice.
        ways.sort_by_cached_key(|way| (way.is_failover, way.is_ruled_out(snapshot), way.moves_role));
        ways.into_iter().next()
    }

    fn is_ruled_out(&self, snapshot: &GroupSnapshot) -> bool {
        let codes = [btn::REQUIREMENTS_NOT_MET, btn::TARGET_INELIGIBLE];
        self.plan(snapshot).is_err_and(|fault| codes.contains(&fault.code.as_str()))
    }

    fn plan(&self, snapshot: &GroupSnapshot) -> Result<Arc<ExecutionPlan>, Fault> {
        let request = PlanRequest { inputs: self.inputs.clone(), ..snapshot.request(&self.runbook, self.to.clone()) };
        snapshot.plan_for_operator(&request)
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
    fn command(&self, group: &GroupName) -> String {
        let verb = if self.moves_role { "plan" } else { "run" };
        let to = self.to.as_ref().map(|to| format!(" --to {to}")).unwrap_or_default();
        let inputs: String = self.inputs.iter().map(|(name, value)| format!(" -i {name}={value}")).collect();
        format!("baton {verb} {group} {}{to}{inputs}", self.runbook)
    }
}

/// Adds the command for each member that is out of service, or that only a rejoin can repair. It has
/// `--accept-data-loss` if it would be refused otherwise. The flag still asks for the group's name.
pub fn add_commands(view: &mut GroupView, snapshot: &GroupSnapshot) {
    let GroupSnapshot { state, definition, observed, .. } = snapshot;
    for member in view.members.iter_mut().filter(|member| !member.primary) {
        let sampled = member.replication.as_ref().filter(|sampled| !sampled.needs_manual_repair);
        let problem = sampled.and_then(|sampled| sampled.problem);
        // With managed replication, a rejoin also starts the server, and paused replay has a cheaper remedy.
        let needs_rejoin = match problem {
            Some(Down) => definition.replication.is_some(),
            Some(Paused) => definition.replication.is_none(),
            other => matches!(other, Some(Stale | MissingObjects | Broken | Writable)),
        };
        let is_out_of_service = snapshot.group().standings.contains_key(&member.name);
        let way = (is_out_of_service || needs_rejoin).then(|| WayBack::find(snapshot, &member.name)).flatten();
        let Some(way) = way.filter(|way| is_out_of_service || !way.moves_role) else { continue };

        let needs_acceptance = !way.moves_role
            && way.plan(snapshot).is_ok_and(|plan| {
                plan.loses_data || !observed.decide(state, &plan, RunTrigger::Operator).data_at_risk.is_empty()
            });
        member.way_back_moves = way.moves_role;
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
