//! Tests for group file problems that are errors in a new file, but are tolerated in a file that is already applied.

use super::*;
use crate::fixtures::{UNFENCED, read_one, stored, with_failover};

const FAILOVER: &str = "runbook: failover\nsteps:\n  - role.transfer: {}\n";

/// Checks a group file for fencing gaps, with `before` as the stored version. Returns the warning codes if the file is
/// accepted, or the error codes if it is rejected.
fn codes(text: &str, before: Option<&str>) -> Result<Vec<&'static str>, Vec<&'static str>> {
    let (group, definition) = read_one(&with_failover(text, FAILOVER));
    let before = before.map(|before| stored(before, FAILOVER).1);
    let found = check_fencing_gaps(&group, &definition.source, before.as_ref());
    found
        .map(|kept| kept.iter().map(|gap| gap.code).collect())
        .map_err(|refused| refused.iter().map(|fault| fault.code).collect())
}

#[test]
fn automatic_failover_without_fencing_cannot_be_newly_enabled() {
    let watches = UNFENCED.replace("mode: on", "mode: observe");
    let accepts = UNFENCED.replace("mode: on", "mode: on, two_primaries: accepted");
    assert_eq!(codes(UNFENCED, None), Err(vec!["BTN-0012"]));
    assert_eq!(codes(UNFENCED, Some(&watches)), Err(vec!["BTN-0012"]), "this file turns it on");
    assert_eq!(codes(UNFENCED, Some(&accepts)), Err(vec!["BTN-0012"]), "this file removes two_primaries");
    assert_eq!(codes(UNFENCED, Some(UNFENCED)), Ok(vec!["BTN-0012"]), "an unchanged file is reapplied");
    let edited = UNFENCED.replace("10.0.0.2", "10.0.0.3");
    assert_eq!(codes(&edited, Some(UNFENCED)), Ok(vec!["BTN-0012"]), "an unrelated edit");
    for fine in [&watches, &accepts] {
        assert_eq!(codes(fine, None), Ok(vec![]));
    }
    let unused = watches.replace("name: db } }", "name: db } }, stop: { service.stop: { name: db } }");
    assert_eq!(codes(&unused, Some(&watches)), Err(vec!["BTN-0013"]));
    assert_eq!(codes(&unused, Some(&unused)), Ok(vec!["BTN-0013"]));
}

#[test]
fn apply_command_rejects_host_in_too_many_groups() {
    let (group, shop) = stored(UNFENCED, FAILOVER);
    let definition = (*shop.definition).clone();
    let named = |number: usize| -> GroupName { format!("g{number}").parse().expect("a name") };
    let of = |groups: usize| ReplicatedState {
        groups: (0..groups).map(|number| (named(number), shop.clone())).collect(),
        ..ReplicatedState::default()
    };
    let new = [(group, definition)];
    assert_eq!(check_groups_per_host(&new, &of(GROUPS_MAX - 1)), None);
    let refused = check_groups_per_host(&new, &of(GROUPS_MAX)).expect("one too many");
    assert!(refused.code == "BTN-0156" && refused.message.contains("db1 would be in 257 groups"), "{refused}");
    let again = [(Group { name: named(7), ..new[0].0.clone() }, new[0].1.clone())];
    assert_eq!(check_groups_per_host(&again, &of(GROUPS_MAX + 1)), None, "a stored group is still accepted");
}
