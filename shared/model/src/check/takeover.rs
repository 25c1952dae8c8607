//! Warns about an automatic failover that halts if the failed primary's host is unreachable. It is no fault, because a
//! service can also fail on a host that answers.

use std::collections::BTreeMap;

use super::{FileKind, kind_of, named, normal, place};
use crate::{
    diagnostic::{Diagnostic, code},
    group::{Automatic, Gap, Group, Mode},
    parse,
    plan::{OnFailure, Unreachable},
    runbook::{Runbook, Selector, StepDefinition},
};

pub(super) fn of(files: &[(String, String)]) -> Vec<Diagnostic> {
    let is_meant = |(path, text): &&(String, String)| {
        text.contains("automatic") && matches!(kind_of(path, text), Ok(FileKind::Group))
    };
    // Hundreds of groups may name one runbook.
    let mut read: BTreeMap<String, Option<Runbook>> = BTreeMap::new();
    let mut found = Vec::new();
    for (path, text) in files.iter().filter(is_meant) {
        let Some((name, file)) = parse::parse_group(path, text).ok().as_ref().and_then(runbook_of) else { continue };
        let file = named(path, &file);
        let runbook = read.entry(file).or_insert_with_key(|file| {
            let (path, text) = files.iter().find(|(path, _)| normal(path) == *file)?;
            parse::parse_runbook(path, text).ok()
        });
        let Some(step) = runbook.as_ref().and_then(asks_the_lost_side) else { continue };
        let (line, step) = (step.line, &step.name);
        let message = format!(
            "automatic runs {name:?} when the primary has failed, and line {line} ({step:?}) halts it if the primary's host is out of reach"
        );
        let remedy = "write unreachable: skip there, or name a runbook that works without the old primary".to_owned();
        let gap = Gap {
            place: vec!["automatic".to_owned(), "runbook".to_owned()],
            code: code::CONTRADICTION,
            message,
            remedy,
        };
        found.push(place(path, text, gap));
    }
    found
}

/// Name and file of the runbook that starts by itself.
fn runbook_of(group: &Group) -> Option<(String, String)> {
    let Some(Automatic::Policy(policy)) = &group.automatic else { return None };
    let file = group.runbooks.get(&policy.runbook).filter(|_| policy.mode != Mode::Off)?;
    Some((policy.runbook.to_string(), file.clone()))
}

/// The first step that needs a host of the old primary. One with a `when` may be left out.
fn asks_the_lost_side(runbook: &Runbook) -> Option<&StepDefinition> {
    runbook.all_steps().find(|step| {
        step.on.iter().any(|selector| matches!(selector, Selector::Old(_)))
            && step.unreachable == Unreachable::Fail
            && step.on_failure != OnFailure::Continue
            && step.when.is_none()
    })
}
