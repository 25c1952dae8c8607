//! The checks between a plan that was shown and its run: the operator's acceptance of a loss of
//! data, what would go wrong now, and what has changed since.
//!
//! Pure: no host is asked here, and nothing is sent.

use std::collections::{BTreeMap, HashMap};

use baton_engine::apply::loss_is_accepted;
use baton_model::{
    bill::{Acceptance, Bill},
    expression::Expression,
    ids::{HostName, MemberName, StepId},
    outcome::Fault,
    plan::{Condition, Plan, Step, Unreachable, Work},
    runbook::{expressions_of, strings},
    view::ObservedTask,
};
use serde_json::Value;

/// Checks an operator's acceptance of what this run may lose. It covers the bill that was shown, so
/// a worse one is refused.
pub fn accepted(plan: &Plan, bill: &Bill, typed: &str, shown: &[u8]) -> Result<Acceptance, Fault> {
    let word = Some(typed).filter(|typed| !typed.is_empty());
    loss_is_accepted(plan, word).map_err(|refused| {
        let Plan { group, runbook, .. } = plan;
        let again = format!("Read the bill (\"baton plan {group} {runbook}\"), and give --accept-data-loss={group}.");
        let message = match word {
            None => format!("{}: {}.", refused.message.trim_end_matches('.'), bill.verdict()),
            Some(_) => refused.message,
        };
        Fault::new(&refused.code, message, again)
    })?;
    let worse = match serde_json::from_slice::<Bill>(shown) {
        Ok(shown) => bill.worse_than(&shown),
        Err(_) => vec!["which bill was shown is not known".to_owned()],
    };
    if !worse.is_empty() {
        let message =
            format!("the data-loss bill got worse since it was shown: {}. Now {}.", worse.join("; "), bill.verdict());
        return Err(Fault::new("BTN-0172", message, "Read the new bill and decide again."));
    }
    Ok(Acceptance { typed: typed.to_owned(), bill: bill.clone() })
}

/// The steps by id, because a plan may have thousands.
fn by_name(plan: &Plan) -> HashMap<&StepId, &Step> {
    plan.steps().map(|step| (&step.id, step)).collect()
}

/// Inputs with quotes that the shell has kept, with invisible characters, or with the line end of a script.
fn unmeant(inputs: &BTreeMap<String, Value>) -> impl Iterator<Item = String> {
    let texts = inputs.iter().flat_map(|(name, value)| {
        let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        items.iter().filter_map(move |item| Some((name, item.as_str()?)))
    });
    texts.filter_map(|(name, text)| {
        let remedy = if text.ends_with('\r') {
            r"\r is a line end of Windows: save the script that gives it with those of this system".to_owned()
        } else {
            baton_encoding::unmeant(text).and_then(baton_encoding::remedy)?
        };
        Some(format!("input {name} is {text:?} with all its characters: {remedy}"))
    })
}

/// Warnings for an operator before the start.
pub fn warnings(plan: &Plan, observations: &[ObservedTask]) -> Vec<String> {
    let mut warnings: Vec<String> = unmeant(&plan.inputs).collect();
    let steps = by_name(plan);
    for observed in observations {
        let Some(fault) = observed.fault.as_ref().filter(|fault| fault.code != "BTN-0146") else { continue };
        let step = steps.get(&observed.step);
        let name = step.map_or("", |step| step.name.as_str());
        let what = match step.map(|step| step.unreachable) {
            Some(Unreachable::Skip) if fault.is_out_of_reach() => "would be skipped",
            _ => "would not succeed now",
        };
        // The fault itself is shown with its step, so its code is enough here.
        warnings.push(format!("step {} \"{name}\" {what} on {} ({})", observed.step, observed.host, fault.code));
    }
    warnings
}

/// Why a plan that was shown can no longer start. `shown` is `None` if it cannot be read.
pub fn out_of_date(shown: Option<&Plan>, now: &Plan) -> Fault {
    let difference = shown.map_or_else(|| "what was shown is not known".to_owned(), |shown| difference(shown, now));
    let remedy = format!("Run \"baton plan {} {}\" again and start what it shows.", now.group, now.runbook);
    Fault::new("BTN-0102", format!("the plan is out of date: {difference}."), remedy)
}

/// How a new plan differs from one that was shown long before. `None` if it does the same. The time
/// that has passed is no difference, nor is any change that has no effect on the plan.
pub fn unlike(shown: &Plan, now: &Plan) -> Option<String> {
    let timeless = |plan: &Plan| {
        let mut plan = Plan {
            epoch: now.epoch,
            group_revision: now.group_revision,
            runbook_digest: now.runbook_digest.clone(),
            ..plan.clone()
        };
        let steps = plan.stages.iter_mut().flat_map(|stage| &mut stage.steps);
        steps.filter_map(|step| step.window.as_mut()).for_each(|window| window.openings.clear());
        plan
    };
    let (shown, now) = (timeless(shown), timeless(now));
    let does = |plan: &Plan| (plan.kind, plan.old.clone(), plan.new.clone(), plan.inputs.clone());
    if does(&shown) != does(&now) || shown.stages != now.stages {
        return Some(difference(&shown, &now));
    }
    let before = read_later(&shown);
    let changed = read_later(&now).into_iter().find(|(path, value)| before.get(path) != Some(value));
    changed.map(|(path, _)| format!("{} is another value by now", path.join(".")))
}

/// Values of the group that steps only read during the run. They are in the plan's scope and not in its steps.
fn read_later(plan: &Plan) -> BTreeMap<Vec<String>, Value> {
    let mut read = BTreeMap::new();
    let mut note = |host: Option<&HostName>, expression: &Expression| {
        for mut path in expression.paths() {
            // In each task, `host` stands for the task's own host.
            if let Some(host) = host.filter(|_| path.first().is_some_and(|root| root == "host")) {
                path[0] = "hosts".to_owned();
                path.insert(1, host.to_string());
            }
            let Some((root, keys)) = path.split_first() else { continue };
            let value = keys.iter().fold(plan.scope.get(root), |value, key| value?.get(key.as_str()));
            let value = value.cloned().unwrap_or_default();
            read.insert(path, value);
        }
    };
    for step in plan.steps() {
        if let Condition::Deferred(text) = &step.condition {
            Expression::parse(text).iter().for_each(|expression| note(None, expression));
        }
        let tasks = match &step.work {
            Work::Act { tasks } => tasks.as_slice(),
            _ => &[],
        };
        for task in tasks.iter().chain(&step.undo).filter(|task| task.deferred) {
            let mut texts = Vec::new();
            strings(&task.params, &mut texts);
            texts.into_iter().flat_map(expressions_of).for_each(|expression| note(Some(&task.host), &expression));
        }
    }
    read
}

/// The difference between the plan that was shown and the new one, in an operator's terms.
pub fn difference(shown: &Plan, now: &Plan) -> String {
    let mut parts = Vec::new();
    if shown.epoch != now.epoch || shown.old != now.old {
        parts.push(format!(
            "made when {} was primary in epoch {}, now {} is, in epoch {}",
            shown.old, shown.epoch, now.old, now.epoch
        ));
    }
    if shown.group_revision != now.group_revision {
        parts.push(format!(
            "made at revision {} of group {}, now {}",
            shown.group_revision, now.group, now.group_revision
        ));
    }
    if shown.runbook_digest != now.runbook_digest {
        parts.push(format!(
            "made from runbook {} with digest {}, now {}",
            now.runbook,
            shown.runbook_digest.short(),
            now.runbook_digest.short()
        ));
    }
    if shown.new != now.new {
        let word = |member: &Option<MemberName>| member.as_ref().map_or("none".to_owned(), ToString::to_string);
        parts.push(format!("the target was {}, now {}", word(&shown.new), word(&now.new)));
    }
    if shown.inputs != now.inputs {
        parts.push("the inputs differ".to_owned());
    }
    if shown.stages != now.stages {
        let before = by_name(shown);
        let changed: Vec<&str> = now
            .steps()
            .filter(|step| before.get(&step.id) != Some(step))
            .map(|step| step.id.0.as_str())
            .take(5)
            .collect();
        parts.push(format!("steps differ: {}", changed.join(", ")));
    }
    if parts.is_empty() { "its digest differs".to_owned() } else { parts.join("; ") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{definitions::tests::UNFENCED, views::tests::planned};

    #[test]
    fn a_later_plan_is_like_the_one_that_was_shown_unless_it_does_something_else() {
        let step = |name: &str, keys: &str| {
            format!(
                "steps:\n  - {{ on: new.database, service.start: {{ name: {name} }}{keys} }}\n  - role.transfer: {{}}\n"
            )
        };
        let (_, shown) = planned(UNFENCED, &step("db", ", window: noon"));
        let mut later = shown.clone();
        (later.epoch.0, later.group_revision) = (7, 9);
        let window = later.stages[0].steps[0].window.as_mut().expect("it has one");
        window.openings.remove(0);
        assert_eq!(unlike(&shown, &later), None);
        assert!(
            out_of_date(Some(&shown), &later).message.contains("in epoch 7"),
            "for a start at once it is another one"
        );
        let (_, other) = planned(UNFENCED, &step("web", ", window: noon"));
        assert_eq!(unlike(&shown, &other).as_deref(), Some("steps differ: 1"));
        later.old = "b".parse().expect("a name");
        assert!(unlike(&shown, &later).is_some_and(|why| why.starts_with("made when a was primary")));
    }

    #[test]
    fn a_value_that_a_step_reads_when_its_turn_has_come_is_a_difference() {
        let (_, mut shown) =
            planned(UNFENCED, "steps:\n  - { on: new.database, service.start: { name: db } }\n  - role.transfer: {}\n");
        let Work::Act { tasks } = &mut shown.stages[0].steps[0].work else { panic!("it acts") };
        tasks[0].deferred = true;
        tasks[0].params = json!({ "name": "${found + vars.unit}" });
        let unlike = |unit: &str, other: u8| {
            let with = |vars: Value| {
                let mut plan = shown.clone();
                plan.scope.insert("vars".to_owned(), vars);
                plan
            };
            unlike(&with(json!({ "unit": "db", "other": 1 })), &with(json!({ "unit": unit, "other": other })))
        };
        assert_eq!(unlike("db", 2), None);
        assert_eq!(unlike("web", 1).as_deref(), Some("vars.unit is another value by now"));
    }

    #[test]
    fn an_input_with_characters_that_its_shell_kept_is_told() {
        let inputs =
            [("from", json!("“db1”")), ("why", json!("l’hiver")), ("n", json!(1)), ("path", json!("/a\u{a0}"))];
        let inputs = inputs.map(|(name, value)| (name.to_owned(), value)).into();
        let told: Vec<String> = unmeant(&inputs).collect();
        assert_eq!(told.len(), 2, "{told:?}");
        assert!(
            told[0].starts_with("input from is \"“db1”\" with all its characters: “ is a typographic quote"),
            "{told:?}"
        );
        assert!(told[1].contains("a no-break space"), "{told:?}");
        let inputs = [("hosts", json!(["db1", "“db2”"])), ("to", json!("db1\r")), ("two", json!("a\r\nb"))];
        let inputs = inputs.map(|(name, value)| (name.to_owned(), value)).into();
        let told: Vec<String> = unmeant(&inputs).collect();
        assert_eq!(told.len(), 2, "{told:?}");
        assert!(
            told[0].starts_with("input hosts is \"“db2”\"") && told[1].contains("a line end of Windows"),
            "{told:?}"
        );
    }
}
