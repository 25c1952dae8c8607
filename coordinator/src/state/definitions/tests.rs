//! Tests for group file problems that are errors in a new file, but are tolerated in a file that is already applied.

use baton_engine::{
    apply::{LogPosition, apply},
    command::{LogCommand, Proposal, ProposalResult},
    state::ReplicatedState,
};
use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    time::Moment,
};
use baton_status::view::GroupView;

use super::*;
use crate::{agents::sessions::AgentSessionRegistry, peers::reachability::ReachabilitySnapshot, views};

/// A group file with automatic failover but no fencing: its two members have no lease and no primary-only services.
pub(crate) const UNFENCED: &str = "group: shop
primary: a
members:
  a: { hosts: { database: db1 } }
  b: { hosts: { database: db2 } }
hosts: { db1: { address: 10.0.0.1 }, db2: { address: 10.0.0.2 } }
components:
  db: { on: database, probe: { service: { name: db } } }
windows:
  noon: { from: \"12:00\", to: \"13:00\", time_zone: UTC }
runbooks: { failover: failover.yaml }
automatic: { mode: on, any: [db], runbook: failover }
";

fn with_failover(group: &str, failover: &str) -> [(String, String); 2] {
    [("shop.yaml", group), ("failover.yaml", failover)].map(|(path, text)| (path.to_owned(), text.to_owned()))
}

/// Parses the files of one group, as if `baton apply` had sent them.
fn read_one(files: &[(String, String)]) -> (Group, GroupDefinition) {
    let files = Vec::from_iter(files.iter().cloned().map(|(path, text)| DefinitionSource { path, text }));
    let mut read = read(&files, |_| None).unwrap_or_else(|faults| panic!("{faults:#?}"));
    read.remove(0)
}

/// Applies the given group file and failover runbook. Returns the parsed group and its entry in the replicated state.
pub(crate) fn stored(group: &str, failover: &str) -> (Group, state::Group) {
    stored_files(&with_failover(group, failover))
}

pub(crate) fn stored_files(files: &[(String, String)]) -> (Group, state::Group) {
    let (group, definition) = read_one(files);
    let mut state = ReplicatedState::default();
    let author = ChangeAuthor { who: ChangeActor::Operator("ana".to_owned()), when: Moment(1), why: String::new() };
    let command = LogCommand::DefineGroup { group: group.name.clone(), definition, as_before: None };
    let answer = apply(&mut state, LogPosition { index: 1, term: 1 }, &Proposal { author, request: None, command });
    assert_eq!(answer, ProposalResult::Defined { revision: 1 });
    let stored = state.groups.remove(&group.name).expect("it was defined");
    (group, stored)
}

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
fn unparsable_stored_group_shows_error_without_affecting_others() {
    let (group, shop) = stored(UNFENCED, FAILOVER);
    let mut definition = (*shop.definition).clone();
    definition.source.text = "group: [".to_owned();
    let bank = state::Group { definition: Arc::new(definition), ..shop.clone() };
    let groups = BTreeMap::from([("bank".parse().expect("a name"), bank), (group.name, shop)]);
    let state = ReplicatedState { groups, ..ReplicatedState::default() };
    let (sessions, _events) = AgentSessionRegistry::new();
    let view =
        |(name, group)| views::group::view(&state, name, group, &ReachabilitySnapshot::default(), &sessions, Moment(1));
    let views: Vec<GroupView> = state.groups.iter().map(view).collect();
    let faulty = |view: &GroupView| view.warnings.iter().any(|warning| warning.starts_with("BTN-0108"));
    assert_eq!(views.iter().map(faulty).collect::<Vec<_>>(), [true, false]);
    let bank = &views[0];
    assert_eq!((bank.primary.as_str(), bank.members.len(), bank.runbooks.len()), ("a", 2, 1));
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
