//! When a group is checked, and what follows from the results. These tests need no host and no log.

use super::*;
use crate::definitions::tests::{UNFENCED, stored};

const FAILOVER: &str = "runbook: failover\nsteps:\n  - role.transfer: {}\n";

const NOW: Moment = Moment(1_800_000_000_000);
const EVERY: Span = Span::from_secs(900);

fn named<T: std::str::FromStr>(name: &str) -> T
where
    T::Err: std::fmt::Debug,
{
    name.parse().expect("a name")
}

#[test]
fn groups_have_their_turns_all_over_the_period_whoever_leads() {
    let mut minutes = [0; 15];
    for number in 0..150 {
        let name: GroupName = named(&format!("shop-{number}"));
        let next = turn(&name, EVERY, NOW);
        let wait = next.since(NOW);
        assert!(Span(0) < wait && wait <= EVERY, "{wait}");
        minutes[(wait.0 - 1) as usize / 60_000] += 1;
        // Another coordinator becomes leader in between. The turn after this one is checked too.
        assert_eq!(turn(&name, EVERY, NOW.plus(Span(wait.0 / 2))), next);
        assert_eq!(turn(&name, EVERY, next), next.plus(EVERY));
    }
    assert!(minutes.iter().all(|groups| (1..=25).contains(groups)), "{minutes:?}");
}

#[test]
fn a_group_is_looked_at_as_often_as_its_file_says_or_never() {
    let every = |ready: &str| stored(&format!("{UNFENCED}{ready}"), FAILOVER).0.looked_at_every();
    let said = ["", "ready: { every: 6h }\n", "ready: { mode: off }\n"].map(every);
    assert_eq!(said, [Some(EVERY), Some(Span::from_secs(6 * 3600)), None]);
    let is_due = |every: Option<Span>| Watched { every, next: NOW, ..Watched::new() }.is_due(NOW);
    assert_eq!(said.map(is_due), [true, true, false]);
}

#[test]
fn nobody_looks_while_a_run_is_open() {
    let mut watched = Watched { every: Some(EVERY), next: NOW, stands: (1, 7, true), ..Watched::new() };
    assert!(!watched.is_due(NOW));
    watched.stands = (1, 7, false);
    assert!(watched.is_due(NOW) && !watched.is_due(Moment(NOW.0 - 1)));
}

#[test]
fn what_changes_again_and_again_is_looked_at_once_a_minute() {
    let mut watched = Watched { next: NOW.plus(EVERY), ..Watched::new() };
    watched.soon(NOW);
    assert_eq!(watched.next, NOW.plus(SETTLES));
    (watched.looked, watched.next) = (NOW, NOW.plus(EVERY));
    watched.soon(NOW.plus(Span(1)));
    assert_eq!(watched.next, NOW.plus(PAUSE));
    // A run was open when it was the group's turn, and has ended now.
    let end = NOW.plus(EVERY);
    watched.soon(end);
    assert_eq!(watched.next, end.plus(SETTLES));
}

fn not_ready(why: &str) -> Readiness {
    Readiness::NotReady { because: Fault::new("BTN-0260", why, "") }
}

#[test]
fn group_is_rechecked_after_a_run_only_if_not_ready() {
    for (readiness, is_due) in [(not_ready("a login."), true), (Readiness::Ready, false)] {
        let mut watched = Watched { every: Some(EVERY), next: NOW.plus(EVERY), looked: NOW, ..Watched::new() };
        let known = Known { verdict: Verdict { since: NOW, readiness }, left_out: Vec::new() };
        watched.known.insert(named("switchover"), known);
        watched.soon(NOW);
        watched.recheck_if_not_ready(NOW);
        assert_eq!((watched.is_due(NOW.plus(RECHECK_DELAY)), watched.next), (is_due, NOW.plus(PAUSE)));
    }
}

#[test]
fn a_runbook_is_not_ready_when_two_looks_in_a_row_say_so_and_ready_at_once() {
    let runbook: RunbookName = named("switchover");
    let mut recorded = BTreeMap::new();
    let mut watched = Watched { next: NOW.plus(EVERY), ..Watched::new() };
    let mut looks = |readiness: Readiness, minute: u64, recorded: &BTreeMap<RunbookName, Verdict>| {
        let found = Found { readiness, left_out: Vec::new() };
        let now = NOW.plus(Span::from_secs(60 * minute));
        watched.take([(runbook.clone(), found)].into(), recorded, now);
        let known = watched.known.get(&runbook).map(|known| known.verdict.clone());
        (known, watched.next, watched.news(recorded))
    };
    let at =
        |minute: u64, readiness: Readiness| Some(Verdict { since: NOW.plus(Span::from_secs(60 * minute)), readiness });

    let (known, next, news) = looks(not_ready("a login."), 0, &recorded);
    assert_eq!((known, next), (None, NOW.plus(PAUSE)));
    assert!(news.is_empty());
    let (known, _, news) = looks(not_ready("a login."), 1, &recorded);
    assert_eq!((&known, news.len()), (&at(1, not_ready("a login.")), 1));
    recorded.extend(known.map(|known| (runbook.clone(), known)));
    // Another reason is recorded, but does not change since when the runbook is not ready.
    let (known, _, news) = looks(not_ready("a disk."), 2, &recorded);
    assert_eq!((known, news.len()), (at(1, not_ready("a disk.")), 1));
    let (known, _, news) = looks(Readiness::Ready, 3, &recorded);
    assert_eq!((known, news.len()), (at(3, Readiness::Ready), 1));
    // One failed check does not count.
    assert_eq!(looks(not_ready("a disk."), 4, &recorded).0, at(3, Readiness::Ready));
    assert_eq!(looks(Readiness::Ready, 5, &recorded).0, at(3, Readiness::Ready));
}

#[test]
fn a_new_leader_goes_on_from_what_is_recorded() {
    let runbook: RunbookName = named("switchover");
    let before = Verdict { since: NOW, readiness: not_ready("5 GiB are needed.") };
    let recorded: BTreeMap<RunbookName, Verdict> = [(runbook.clone(), before)].into();
    let mut watched = Watched::new();
    let found = Found { readiness: not_ready("4 GiB are needed."), left_out: Vec::new() };
    watched.take([(runbook.clone(), found)].into(), &recorded, NOW.plus(EVERY));
    assert_eq!(watched.known[&runbook].verdict, Verdict { since: NOW, readiness: not_ready("4 GiB are needed.") });
    assert!(watched.news(&recorded).is_empty(), "only a number has changed");
}
