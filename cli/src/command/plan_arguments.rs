//! The arguments of a plan, which `plan`, `switchover`, `failover` and `run` share.

use std::collections::HashMap;

use baton_model::ids::{GroupName, MemberName};
use baton_proto::v1::PlanRequest;
use clap::Args;

use crate::{
    exit::Exit,
    failure::{Failure, code},
    values::Assignment,
};

#[derive(Debug, Clone, Args)]
pub struct PlanArguments {
    /// The member that becomes primary; needed where there is more than one other
    #[arg(long, value_name = "MEMBER")]
    to: Option<MemberName>,
    /// An input of the runbook; repeat it for other inputs. The items of a list are separated by commas
    #[arg(short, long = "input", value_name = "NAME=VALUE")]
    inputs: Vec<Assignment>,
    /// Why, for the record
    #[arg(short, long, default_value = "", hide_default_value = true)]
    reason: String,
    /// Lift a guard (window, detached, lease, moved, standby, or one of the runbook's own) for this one run, with the reason; repeat it for
    /// other guards
    #[arg(long = "override", value_name = "GUARD=REASON")]
    overrides: Vec<Assignment>,
}

impl PlanArguments {
    /// Inputs go as they were typed: the runbook says what type each has.
    pub fn request(&self, group: &GroupName, runbook: &str) -> Result<PlanRequest, Failure> {
        Ok(PlanRequest {
            group: group.to_string(),
            runbook: runbook.to_owned(),
            to: self.to.as_ref().map(ToString::to_string).unwrap_or_default(),
            inputs: once(&self.inputs)?,
            reason: self.reason.clone(),
            overrides: joined(&self.overrides),
            observe: true,
            accept_data_loss: false,
            at_unix_ms: 0,
        })
    }
}

/// Refuses an input with two values, because nobody can tell whether one of them is meant, or both.
fn once(inputs: &[Assignment]) -> Result<HashMap<String, String>, Failure> {
    let mut values = HashMap::new();
    for Assignment { name, value } in inputs {
        if let Some(before) = values.insert(name.clone(), value.clone())
            && before != *value
        {
            let message = format!("input {name} is given twice: {before:?} and {value:?}.");
            let remedy = "Give it once; the items of a list are separated by commas.";
            return Err(Failure::new(Exit::Usage, code::ARGUMENT, message, remedy));
        }
    }
    Ok(values)
}

/// A guard that is overridden several times gets all the reasons.
fn joined(overrides: &[Assignment]) -> HashMap<String, String> {
    let mut reasons: HashMap<String, String> = HashMap::new();
    for Assignment { name, value } in overrides {
        match reasons.get_mut(name) {
            Some(before) if *before == *value => {}
            Some(before) => *before = format!("{before}; {value}"),
            None => drop(reasons.insert(name.clone(), value.clone())),
        }
    }
    reasons
}
