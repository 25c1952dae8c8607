//! Tests for runbook validation: an unplannable runbook is rejected in a new group, but only warned about in a stored
//! one.

use super::*;
use crate::fixtures::{UNFENCED, stored};

const BROKEN: &str = "runbook: failover
steps:
  - { on: new.database, service.start: { name: \"${new.databse.name}\" } }
  - role.transfer: {}
";

/// Validates the files against the stored version `before`. Returns the number of warnings, or the locations of the
/// errors.
fn validate_files(file: (&str, &str), before: Option<(&str, &str)>) -> Result<usize, Vec<String>> {
    let (group, new) = stored(file.0, file.1);
    let before = before.map(|(group, failover)| stored(group, failover).1);
    let location = |fault: &ConfigDiagnostic| format!("{}:{}:{} {}", fault.file, fault.line, fault.column, fault.code);
    validate(&group, &new.definition, before.as_ref(), &Default::default())
        .map(|warnings| warnings.len())
        .map_err(|refused| refused.iter().map(location).collect())
}

#[test]
fn invalid_runbook_is_rejected_unless_identical_copy_is_already_stored() {
    let refused = || Err(vec!["failover.yaml:3:48 BTN-0014".to_owned()]);
    let broken = (UNFENCED, BROKEN);
    assert_eq!(validate_files(broken, None), refused());
    assert_eq!(validate_files(broken, Some(broken)), Ok(1), "reapplying an unchanged file only warns");
    let edited = UNFENCED.replace("10.0.0.2", "10.0.0.3");
    assert_eq!(validate_files((&edited, BROKEN), Some(broken)), Ok(1), "the edit is unrelated");
    let touched = BROKEN.replace("  - role.transfer: {}", "  - role.transfer: {} # at last");
    assert_eq!(validate_files((UNFENCED, &touched), Some(broken)), refused(), "an edited runbook must be fixed");
    let fixed = BROKEN.replace("databse", "database");
    assert_eq!(validate_files((UNFENCED, &fixed), Some(broken)), Ok(0));
    assert_eq!(validate_files(broken, Some((UNFENCED, &fixed))), refused(), "the defect is new");
}

#[test]
fn applying_group_with_invalid_host_address_gives_warning() {
    let (group, runbook) = (UNFENCED.replace("10.0.0.2", "10.0.0.2.1"), BROKEN.replace("databse", "database"));
    let (group, new) = stored(&group, &runbook);
    let warnings =
        validate(&group, &new.definition, None, &Default::default()).expect("the group is accepted").join("\n");
    assert!(warnings.contains("BTN-0021") && warnings.contains("\"10.0.0.2.1\""), "{warnings}");
}

#[test]
fn applying_group_warns_when_stop_command_exit_code_is_ambiguous() {
    let writes = "  writes:
    on: database
    exclusive: true
    probe: { command: { argv: [/bin/ask] } }
    stop: { exec.run: { argv: [/bin/stop], exit_codes: [0, 1], repeatable: true } }
lease: 10s
windows:";
    let group = UNFENCED.replace("windows:", writes);
    let (group, new) = stored(&group, &BROKEN.replace("databse", "database"));
    let warnings =
        validate(&group, &new.definition, None, &Default::default()).expect("the group is accepted").join("\n");
    assert!(
        warnings.contains("shop.yaml:13:44: BTN-0558 writes could be mistaken for stopped while it is running"),
        "{warnings}"
    );
}

#[test]
fn each_action_requires_the_feature_level_of_its_spec() {
    let (_, group) = stored(UNFENCED, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
    for spec in baton_model::action::SPECS {
        let mut definition = GroupDefinition::clone(&group.definition);
        definition.source.text = format!("steps: [{{ {}: {{}} }}]", spec.name);
        assert_eq!(
            required_level(&definition),
            FeatureLevel(spec.level).max(FeatureLevel::OLDEST_LIVE),
            "{}",
            spec.name
        );
    }
}

#[test]
fn products_expand_for_the_live_levels() {
    assert_eq!(FeatureLevel(baton_planner::expand::OLDEST_LEVEL), FeatureLevel::OLDEST_LIVE);
    assert_eq!(FeatureLevel(baton_planner::expand::NEWEST_LEVEL), FeatureLevel::SUPPORTED);
}
