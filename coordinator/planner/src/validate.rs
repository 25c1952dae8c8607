//! Validates a group by planning each runbook, so that errors show at `baton apply` and not during an incident.
//!
//! Validation uses the same code as a real plan. It plans each runbook for every direction, that is, every pair of old
//! and new primary. Directions that the runbook's own rules reject are skipped. Required inputs, and values saved by
//! earlier runs (facts), stay unknown and cause no error. If a runbook can be planned in at least one scenario, its
//! errors in the other scenarios are only warnings.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    action::Action,
    diagnostic::ConfigDiagnostic,
    group::Group,
    ids::{HostName, RunbookName},
    lint::{self, ConfigFileKind, detect_file_kind, position::in_step},
    parse::{parse_group, parse_runbook},
    runbook::Runbook,
    yaml::{SourcePosition, YamlNode},
};
use serde_json::Value;

use crate::DependencyPrimaries;

mod direction;
mod file;
mod agent_config;
mod scenario;
mod virtual_ip;

pub use direction::has_target;
use direction::{directions, host_classes};
pub use file::ConfigSourceFile;
use scenario::{AssumedStoredResults, ValidationScenario, ValidationScenarioError};

/// Maximum number of tasks evaluated when a group is validated. Evaluating this many takes a few hundred milliseconds.
const TASK_BUDGET: usize = 10_000;

/// An error or warning in a group's files.
#[derive(Debug, Clone, PartialEq)]
pub struct ConfigValidationFinding {
    pub diagnostic: ConfigDiagnostic,
    /// True if the runbook cannot be planned in any scenario, or the definition is invalid on every host. Otherwise the
    /// finding is a warning.
    pub is_fatal: bool,
    /// A key that identifies the same finding across validations. It changes when the runbook is edited.
    pub key: String,
}

/// Validates a group and its runbooks, which must all parse. `facts` holds the values stored by earlier runs, or `None`
/// if they are unknown. Expressions that read a group missing from `dependencies` are not evaluated.
pub fn validate_group(
    group: &Group,
    file: ConfigSourceFile<'_>,
    runbooks: &[(&RunbookName, ConfigSourceFile<'_>)],
    facts: Option<&BTreeMap<String, Value>>,
    dependencies: &DependencyPrimaries,
) -> Vec<ConfigValidationFinding> {
    let classes = host_classes(group);
    let parsed: Vec<(&RunbookName, ConfigSourceFile<'_>, Runbook)> = runbooks
        .iter()
        .filter_map(|(name, file)| Some((*name, *file, parse_runbook(file.path, file.text).ok()?)))
        .collect();
    let mut findings = agent_config::findings(group, file, &classes);
    let mut budget = TASK_BUDGET;
    for (name, file, runbook) in &parsed {
        let others = parsed.iter().filter(|(other, ..)| other != name).flat_map(|(.., other)| other.all_steps());
        let stored_facts: BTreeSet<&str> = others.filter_map(|step| step.keep.as_deref()).collect();
        let validator =
            RunbookValidator { group, name, file: *file, runbook, stored_facts, dependencies, host_classes: &classes };
        findings.extend(validator.findings(facts, &mut budget));
    }
    findings
}

/// Validates the files collected by `baton check`: groups with their runbooks, and standalone runbooks.
pub fn validate_files(files: &[(String, String)]) -> Vec<ConfigValidationFinding> {
    let by_path: BTreeMap<String, ConfigSourceFile<'_>> =
        files.iter().map(|(path, text)| (lint::normalize_path(path), ConfigSourceFile { path, text })).collect();
    let mut findings = Vec::new();
    let mut named = BTreeSet::new();
    for (path, text) in
        files.iter().filter(|(path, text)| matches!(detect_file_kind(path, text), Ok(ConfigFileKind::Group)))
    {
        let Ok(group) = parse_group(path, text) else { continue };
        let mut runbooks = Vec::new();
        for (name, file) in &group.runbooks {
            let resolved_path = lint::resolve_runbook_path(path, file);
            runbooks.extend(by_path.get(&resolved_path).map(|file| (name, *file)));
            named.insert(resolved_path);
        }
        findings.extend(validate_group(
            &group,
            ConfigSourceFile { path, text },
            &runbooks,
            None,
            &DependencyPrimaries::new(),
        ));
    }
    for (_, file) in by_path.iter().filter(|(resolved_path, _)| !named.contains(*resolved_path)) {
        if let (Ok(ConfigFileKind::Runbook), Ok(runbook)) =
            (detect_file_kind(file.path, file.text), parse_runbook(file.path, file.text))
        {
            findings.extend(validate_standalone(*file, &runbook));
        }
    }
    findings
}

/// Validates a runbook without a group. Only invalid action parameters can be detected.
fn validate_standalone(file: ConfigSourceFile<'_>, runbook: &Runbook) -> Vec<ConfigValidationFinding> {
    let fixed = runbook.all_actions().filter(|(_, action)| !action.params.to_string().contains("${"));
    let invalid = fixed.filter_map(|(step, action)| {
        let (message, remedy) = Action::parse(&action.name, &action.params).ok()?.find_invalid_params()?;
        let at = in_step(&file.root()?, step.line, &action.name);
        Some(ConfigValidationFinding {
            diagnostic: file.diagnostic(at, message, remedy),
            is_fatal: true,
            key: String::new(),
        })
    });
    invalid.collect()
}

/// Validates one runbook of a group.
struct RunbookValidator<'a> {
    group: &'a Group,
    name: &'a RunbookName,
    file: ConfigSourceFile<'a>,
    runbook: &'a Runbook,
    /// The names of the facts (values saved with `keep`) that the group's other runbooks store.
    stored_facts: BTreeSet<&'a str>,
    dependencies: &'a DependencyPrimaries,
    host_classes: &'a BTreeMap<HostName, String>,
}

/// The first validation error found at one position in a runbook file, and the number of scenarios that fail there.
struct ValidationErrorAtPosition {
    fault: ValidationScenarioError,
    /// Number of scenarios that fail at this position.
    count: usize,
    scenario: String,
}

impl RunbookValidator<'_> {
    fn findings(&self, facts: Option<&BTreeMap<String, Value>>, budget: &mut usize) -> Vec<ConfigValidationFinding> {
        let Some(root) = self.file.root() else { return Vec::new() };
        let (directions, mut skipped) = directions(self.group, self.runbook);
        let none = BTreeMap::new();
        let reads_facts = self.file.text.contains("facts");
        let fact_variants = match facts {
            Some(facts) if reads_facts && !facts.is_empty() => {
                vec![AssumedStoredResults::Known(&none), AssumedStoredResults::Known(facts)]
            }
            Some(_) => vec![AssumedStoredResults::Known(&none)],
            None if reads_facts => vec![AssumedStoredResults::AssumedEmpty, AssumedStoredResults::Unknown],
            None => vec![AssumedStoredResults::AssumedEmpty],
        };
        let mut sites: BTreeMap<SourcePosition, ValidationErrorAtPosition> = BTreeMap::new();
        let (mut tried, mut is_plannable) = (0, false);
        for (old, new) in directions {
            for &facts in &fact_variants {
                if *budget == 0 {
                    skipped += 1;
                    continue;
                }
                let scenario = ValidationScenario { validator: self, old, new, facts, are_inputs_given: false };
                // `errors` returns `None` if the runbook's own rules reject this scenario. Skip it, because it can
                // never run.
                let Some(faults) = scenario.errors(budget) else { continue };
                tried += 1;
                skipped += usize::from(*budget == 0);
                let is_valid = match facts {
                    // This scenario assumes that earlier runs have saved no values (facts). It counts as valid only if
                    // it has no errors at all, not even ones that may disappear once those values exist. A separate
                    // scenario treats the values as unknown, and checks the rest of the runbook.
                    AssumedStoredResults::AssumedEmpty if reads_facts => faults.is_empty(),
                    _ => !faults.iter().any(|fault| fault.is_certain),
                };
                is_plannable = is_plannable || is_valid || self.works_with_inputs(scenario, budget);
                for fault in faults {
                    let (at, is_certain) = (self.position(&root, &fault), fault.is_certain);
                    let description = match fault.subject.contains("facts.") {
                        true => "until another run has stored the fact".to_owned(),
                        false => scenario.describe(),
                    };
                    let first = || ValidationErrorAtPosition { fault, count: 0, scenario: description };
                    let site = sites.entry(at).or_insert_with(first);
                    site.count += 1;
                    site.fault.is_certain |= is_certain;
                }
            }
        }
        let finding =
            |(at, site): (SourcePosition, ValidationErrorAtPosition)| self.finding(at, site, tried, is_plannable);
        let mut results: Vec<ConfigValidationFinding> = sites.into_iter().map(finding).collect();
        if skipped > 0 {
            let (group, runbook) = (&self.group.name, self.name);
            let message = format!(
                "{skipped} scenarios of runbook {runbook} were not fully validated: there are too many to check"
            );
            let remedy = format!("check the important ones with \"baton plan {group} {runbook}\"");
            let mut diagnostic = self.file.diagnostic(SourcePosition { line: 1, column: 1 }, message, &remedy);
            diagnostic.code = btn::NOT_FULLY_VALIDATED;
            results.push(ConfigValidationFinding { diagnostic, is_fatal: false, key: self.name.to_string() });
        }
        results
    }

    /// Whether the runbook can be planned when every input is supplied.
    fn works_with_inputs(&self, scenario: ValidationScenario<'_>, budget: &mut usize) -> bool {
        let faults = scenario.with_inputs().and_then(|scenario| scenario.errors(budget));
        faults.is_some_and(|faults| !faults.iter().any(|fault| fault.is_certain))
    }

    fn position(&self, root: &YamlNode, fault: &ValidationScenarioError) -> SourcePosition {
        fault.line.map_or(SourcePosition { line: 1, column: 1 }, |line| in_step(root, line, &fault.subject))
    }

    fn finding(
        &self,
        at: SourcePosition,
        site: ValidationErrorAtPosition,
        tried: usize,
        is_plannable: bool,
    ) -> ConfigValidationFinding {
        let ValidationErrorAtPosition { fault, count: times, scenario } = site;
        let is_fatal = fault.is_certain && !is_plannable;
        let verdict = match (is_fatal, times < tried) {
            (true, _) => "this runbook can never be planned".to_owned(),
            (false, true) => format!("this cannot be planned {scenario}"),
            (false, false) => "this cannot always be planned".to_owned(),
        };
        let message = match fault.code {
            // The warning about maintenance windows that never overlap is shown without the "cannot be planned" prefix.
            btn::DISJOINT_WINDOWS => fault.message,
            _ => format!("{verdict}: {}", fault.message),
        };
        let diagnostic = ConfigDiagnostic { code: fault.code, ..self.file.diagnostic(at, message, &fault.remedy) };
        let key = format!("{} {} {}:{}", self.name, self.runbook.digest, at.line, at.column);
        ConfigValidationFinding { diagnostic, is_fatal, key }
    }
}
