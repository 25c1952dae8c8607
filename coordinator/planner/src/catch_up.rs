//! `catch-up`, a runbook that every group has without a file. It performs the steps that earlier runs skipped on
//! unreachable hosts, with the values that those steps had then.

use std::collections::BTreeMap;

use baton_model::{
    group::Group,
    ids::{HostName, StepId},
    outcome::Fault,
    parse::parse_runbook,
    plan::{
        Condition, OnFailure, Overwrite, Plan, Retry, SkippedTask, SkippedWork, Stage, Step, Task, Unreachable, Work,
    },
    time::Span,
};

use crate::{Request, Situation};

/// Only the head is used. The steps come from the skipped work, whose values must not be evaluated a second time.
const HEAD: &str = "runbook: catch-up
description: Perform the steps that were skipped on unreachable hosts
inputs: { host: { type: string, description: only this host } }
steps: [ { confirm: replaced } ]
";

pub fn plan(
    group: &Group,
    skipped: &BTreeMap<HostName, SkippedWork>,
    situation: &Situation,
    request: &Request,
) -> Result<Plan, Fault> {
    let runbook = parse_runbook("catch-up.yaml", HEAD).expect("the built-in runbook is valid");
    let plan = crate::plan(group, &runbook, situation, request)?;
    let only = request.inputs.get("host");
    let is_selected = |host: &HostName| group.hosts.contains_key(host) && only.is_none_or(|only| only == host.as_str());
    let hosts = skipped.iter().filter(|(host, _)| is_selected(host));
    let tasks = hosts.flat_map(|(host, work)| work.tasks.iter().map(move |task| (host, task)));
    let stage = |((host, task), number)| Stage { precheck: false, steps: vec![step(number, host, task)] };
    let stages: Vec<Stage> = tasks.zip(1..).map(stage).collect();
    if stages.is_empty() {
        let place = only.map_or_else(|| format!("any host of {}", group.name), |host| format!("host {host:?}"));
        let remedy = format!("\"baton status {}\" lists the hosts that need to catch up.", group.name);
        return Err(Fault::new("BTN-0263", format!("no steps were skipped on {place}."), remedy));
    }
    Ok(Plan { stages, ..plan })
}

fn step(number: u32, host: &HostName, skipped: &SkippedTask) -> Step {
    let task =
        Task { host: host.clone(), action: skipped.action.clone(), params: skipped.params.clone(), deferred: false };
    Step {
        id: StepId(number.to_string()),
        // A step's name is a template.
        name: skipped.name.replace("${", "$${"),
        work: Work::Act { tasks: vec![task] },
        condition: Condition::Always,
        timeout: skipped.timeout,
        retry: Retry { attempts: 1, delay: Span(0) },
        on_failure: if skipped.may_fail { OnFailure::Continue } else { OnFailure::Halt },
        unreachable: Unreachable::Fail,
        parallel: None,
        register: None,
        keep: None,
        item: None,
        window: None,
        refusal: None,
        undo: Vec::new(),
        overwrite: skipped.overwrites_data.then_some(Overwrite { saved_to: None }),
        depends_on_earlier_steps: false,
    }
}
