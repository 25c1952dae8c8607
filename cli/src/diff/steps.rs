//! Pairs the steps of two versions of a runbook, and finds those that were added, removed or changed.

use baton_model::{
    diagnostic::ConfigDiagnostic,
    parse::{merge_runbook_defaults, parse_runbook},
    yaml,
};
use serde::Serialize;
use serde_json::{Value, json};
use similar::{Algorithm, DiffTag, capture_diff_slices};

use super::{
    ChangeKind,
    keys::{self, KeyChange, Mapping},
    without,
};

/// A key added to each step under `together` but the first, so that regrouping steps shows up as a change.
const PARALLEL_KEY: &str = "together_with_previous_step";

/// The ways to recognize a step in the other version, from the most to the least certain. Each is tried on the steps
/// that the earlier ones left unpaired.
const IDENTITIES: &[fn(&NumberedStep) -> String] = &[
    |step| Value::Object(step.keys.clone()).to_string(),
    |step| step.name.clone(),
    |step| format!("{:?} {:?}", step.action(), step.keys.get("on")),
];

#[derive(Debug, Clone, Serialize)]
pub struct StepChange {
    pub change: ChangeKind,
    /// The step's number in a plan, such as `p1`, `4` or `5.2`. A removed step has its old number.
    pub step: String,
    pub name: String,
    /// The changed keys. For an added or removed step, all of its keys.
    pub keys: Vec<KeyChange>,
}

pub struct NumberedStep {
    number: String,
    name: String,
    keys: Mapping,
}

impl NumberedStep {
    /// The name of the step's action, such as `pg.stop`. Confirmations and approvals have none.
    fn action(&self) -> Option<&String> {
        self.keys.keys().find(|key| key.contains('.'))
    }

    fn change(&self, change: ChangeKind, keys: Vec<KeyChange>) -> StepChange {
        StepChange { change, step: self.number.clone(), name: self.name.clone(), keys }
    }
}

/// A runbook with its `defaults` merged into its steps, so that moving a parameter into the defaults changes nothing.
#[derive(Default)]
pub struct RunbookContent {
    /// The top-level keys, other than the prechecks and steps.
    pub settings: Mapping,
    pub prechecks: Vec<NumberedStep>,
    pub steps: Vec<NumberedStep>,
}

impl RunbookContent {
    pub fn read(path: &str, text: &str) -> Result<Self, Vec<ConfigDiagnostic>> {
        let root = merge_runbook_defaults(&yaml::parse(path, text)?).to_json();
        let (mut prechecks, mut steps) = (number_steps(&root["prechecks"], "p"), number_steps(&root["steps"], ""));
        let mut settings = without(&root, &["defaults", "prechecks", "steps"]);
        // Use the parser's step names, its conditions (which may be written with or without `${…}`) and its kind (which
        // has a default). A stored runbook that this version rejects can still be compared as it is written.
        if let Ok(runbook) = parse_runbook(path, text) {
            settings.insert("kind".to_owned(), json!(runbook.kind));
            for (step, parsed) in prechecks.iter_mut().chain(&mut steps).zip(runbook.all_steps()) {
                step.name.clone_from(&parsed.name);
                step.keys.extend(parsed.when.as_deref().map(|when| ("when".to_owned(), when.trim().into())));
            }
        }
        Ok(Self { settings, prechecks, steps })
    }
}

fn number_steps(list: &Value, prefix: &str) -> Vec<NumberedStep> {
    let read = |number: String, step: &Value, follows_in_block: bool| {
        let mut keys = without(step, &[]);
        if follows_in_block {
            keys.insert(PARALLEL_KEY.to_owned(), true.into());
        }
        NumberedStep { number, name: step["name"].as_str().unwrap_or("(unnamed)").to_owned(), keys }
    };
    let mut steps = Vec::new();
    for (item, number) in list.as_array().into_iter().flatten().zip(1..) {
        match item["together"].as_array() {
            Some(block) => steps.extend(
                block.iter().zip(1..).map(|(step, inner)| read(format!("{prefix}{number}.{inner}"), step, inner > 1)),
            ),
            None => steps.push(read(format!("{prefix}{number}"), item, false)),
        }
    }
    steps
}

/// Returns the changes in the order of the steps. A step that has moved past others is removed and added.
pub fn compare(old: &[NumberedStep], new: &[NumberedStep]) -> Vec<StepChange> {
    compare_by(IDENTITIES, old, new)
}

fn compare_by(
    identities: &[fn(&NumberedStep) -> String],
    old: &[NumberedStep],
    new: &[NumberedStep],
) -> Vec<StepChange> {
    let Some((identify, weaker)) = identities.split_first() else {
        let none = Mapping::new();
        let removed = old.iter().map(|step| step.change(ChangeKind::Removed, keys::compare(&step.keys, &none)));
        let added = new.iter().map(|step| step.change(ChangeKind::Added, keys::compare(&none, &step.keys)));
        return removed.chain(added).collect();
    };
    let [old_identities, new_identities] = [old, new].map(|steps| steps.iter().map(identify).collect::<Vec<_>>());
    let mut changes = Vec::new();
    for operation in capture_diff_slices(Algorithm::Myers, &old_identities, &new_identities) {
        let (tag, old_range, new_range) = operation.as_tag_tuple();
        let (old, new) = (&old[old_range], &new[new_range]);
        if tag != DiffTag::Equal {
            changes.extend(compare_by(weaker, old, new));
            continue;
        }
        let paired =
            old.iter().zip(new).map(|(old, new)| new.change(ChangeKind::Changed, keys::compare(&old.keys, &new.keys)));
        changes.extend(paired.filter(|step| !step.keys.is_empty()));
    }
    changes
}
