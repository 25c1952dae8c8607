//! Unlisted names for runbooks that a newer version of a product has merged into others.
//!
//! `baton init` writes the newest version, so scripts use these names with it. An alias runs the group's own target
//! runbook under that runbook's name, so its approvals, hooks and access rules apply.

use baton_model::{
    group::Group,
    ids::RunbookName,
    parse::parse_runbook,
    runbook::{Runbook, SingleOrParallelSteps, StepOperationDefinition},
};

use crate::{PlanRequest, expand::ProductLabel};

/// When a failover is planned with the steps that can lose data. Such a plan always needs the operator's consent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LossyPlanChoice {
    Always,
    Never,
}

#[derive(Debug)]
pub struct RunbookAlias {
    products: &'static [&'static str],
    name: &'static str,
    target: &'static str,
    pub lossy_plan: LossyPlanChoice,
    /// A safety check that `--override` can name only with the alias.
    guard: Option<&'static str>,
    /// A runbook with further rules, prechecks and steps. Its `role.transfer` stands for all steps of the target.
    wrapper: &'static str,
}

const POSTGRESQL: &[&str] = &["postgresql@2", "postgresql@3"];

const ALIASES: &[RunbookAlias] = &[
    RunbookAlias {
        products: POSTGRESQL,
        name: "force",
        target: "failover",
        lossy_plan: LossyPlanChoice::Always,
        guard: Some("target-running"),
        wrapper: "runbook: force\nsteps: [role.transfer: {}]",
    },
    RunbookAlias {
        products: POSTGRESQL,
        name: "switch-site",
        target: "switchover",
        lossy_plan: LossyPlanChoice::Never,
        guard: Some("same-site"),
        wrapper: include_str!("alias/switch-site.yaml"),
    },
    RunbookAlias {
        products: POSTGRESQL,
        name: "return",
        target: "failover",
        lossy_plan: LossyPlanChoice::Never,
        guard: None,
        wrapper: include_str!("alias/return.yaml"),
    },
];

impl RunbookAlias {
    /// Returns the alias of this name, unless the group has such a runbook.
    pub fn find(group: &Group, name: &RunbookName) -> Option<&'static Self> {
        let products = ProductLabel::parse_all(group.product.as_deref()?);
        let is_used =
            |alias: &Self| products.iter().any(|label| alias.products.contains(&label.origin().to_string().as_str()));
        let alias = ALIASES.iter().find(|alias| alias.name == name.as_str() && is_used(alias))?;
        (!group.runbooks.contains_key(name) && group.runbooks.contains_key(&alias.target())).then_some(alias)
    }

    pub fn target(&self) -> RunbookName {
        RunbookName::new(self.target).expect("the target's name is valid")
    }

    /// Returns the runbook and the request to plan. The runbook keeps the digest of the stored `target`.
    pub fn resolve(&self, target: &Runbook, mut request: PlanRequest) -> (Runbook, PlanRequest) {
        let mut wrapper = parse_runbook(self.name, self.wrapper).expect("the wrapper is valid");

        // A scheduled run is planned again from the target alone, which would refuse the unknown override.
        if let Some(guard) = self.guard.filter(|guard| !target.guards().contains(guard))
            && request.overrides.remove(guard).is_some_and(|reason| !reason.trim().is_empty())
        {
            wrapper.target.clear();
        }
        request.runbook = self.target();
        request.accepted_data_loss &= self.lossy_plan != LossyPlanChoice::Never;

        let mut runbook = target.clone();
        runbook.target.extend(wrapper.target);
        runbook.prechecks.splice(..0, wrapper.prechecks);
        let steps = wrapper.steps.into_iter().flat_map(|block| match &block {
            SingleOrParallelSteps::One(step) if matches!(step.work, StepOperationDefinition::Transfer { .. }) => {
                target.steps.clone()
            }
            _ => vec![block],
        });
        runbook.steps = steps.collect();
        (runbook, request)
    }
}
