//! Judges a run: whether everybody died at the intended moment, and whether the run went the undisturbed one's way. Pure.
//!
//! What the outside world says at the end is judged by [`EndState`](crate::end_state::EndState).

use std::collections::BTreeSet;

use crate::{
    cell::Undisturbed,
    drive::{Way, steps},
    party::{Moment, Party},
};

/// Of one party at one moment of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Deaths {
    /// Steps at which it died.
    pub struck: BTreeSet<String>,
    /// Those of them whose task had ended already, though it was to be killed in the middle.
    pub late: BTreeSet<String>,
    /// How often it died once more in the recovery.
    pub again: usize,
}

/// The deaths that missed the intended moment.
pub fn missed(party: Party, moment: Moment, deaths: &Deaths, way: &Way) -> Vec<String> {
    let (struck, late, again) = (deaths.struck.len(), deaths.late.len(), deaths.again);
    let mut missed = Vec::new();
    if struck == 0 {
        missed.push("nobody was killed at any step".to_owned());
    }
    // A database server that was killed at the step before is started first, and many tasks have ended by then.
    if late > 0 && late == struck && party != Party::Database {
        missed.push("whoever died did so after the task's end, at every step".to_owned());
    }
    let moments = match moment {
        Moment::Before => &way.ordered,
        Moment::During | Moment::Again => &way.begun,
        Moment::After => &way.ended,
    };
    let spared: Vec<_> = moments.difference(&deaths.struck).collect();
    if !spared.is_empty() && party != Party::Database {
        missed.push(format!("the moment of steps {spared:?} was missed"));
    }
    if moment == Moment::Again && 2 * again < struck {
        missed.push(format!("of {struck} killed only {again} were killed in a recovery too"));
    }
    missed
}

/// What of the run itself is not as it was undisturbed.
pub fn wrong(party: Party, way: &Way, wanted: &Undisturbed) -> Vec<String> {
    let mut wrong = Vec::new();
    // A step whose beginning is not logged offers no moment to kill anybody.
    let (begun, undisturbed) = (nowhere(&way.begun), nowhere(&wanted.begun));
    let missing: Vec<_> = undisturbed.difference(&begun).collect();
    if party.touches_no_host() && !missing.is_empty() {
        wrong.push(format!("steps {missing:?} did not begin, undisturbed they did"));
    }
    // A leader that is killed loses the last lines of its log. A task that has begun was ordered all the same.
    let (ordered, undisturbed) = (nowhere(&(&way.ordered | &way.begun)), nowhere(&wanted.ordered));
    // A runbook may go on without the answer of a dead database, and leave out the steps that need it.
    let is_right = if party == Party::Database { ordered.is_subset(&undisturbed) } else { ordered == undisturbed };
    if !is_right {
        wrong.push(format!("ordered were {ordered:?}, undisturbed {undisturbed:?}"));
    }
    let (asked, undisturbed) = (nowhere(&way.asked), nowhere(&wanted.asked));
    if asked != undisturbed {
        wrong.push(format!("asked at steps {asked:?}, undisturbed {undisturbed:?}"));
    }
    let planned = steps(&way.view);
    if planned != wanted.steps {
        wrong.push(format!("the run has {planned} steps, undisturbed {}", wanted.steps));
    }
    wrong
}

/// The names of the steps without the network of their world: each world has its own, and the
/// turns of a `foreach` have addresses in their names.
fn nowhere(steps: &BTreeSet<String>) -> BTreeSet<String> {
    let placeless = |step: &String| match step.split_once("[127.") {
        Some((number, address)) => format!("{number}[{}", address.rsplit('.').next().unwrap_or_default()),
        None => step.clone(),
    };
    steps.iter().map(placeless).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::end_state::EndState;

    fn steps_of(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    /// Two steps at an agent, and one at which a person is asked.
    fn way() -> Way {
        let acted = steps_of(&["1", "2"]);
        Way {
            ordered: acted.clone(),
            begun: acted.clone(),
            ended: acted,
            asked: steps_of(&["3"]),
            view: json!({ "steps": [{}, {}, {}] }),
            ..Way::default()
        }
    }

    fn undisturbed() -> Undisturbed {
        let Way { ordered, begun, asked, .. } = way();
        Undisturbed { end_state: EndState::default(), ordered, begun, asked, steps: 3, seconds: 1.0 }
    }

    #[test]
    fn who_did_not_die_when_it_was_meant_is_told() {
        let deaths =
            |struck: &[&str], late: &[&str], again| Deaths { struck: steps_of(struck), late: steps_of(late), again };
        let told = |party, moment, deaths: Deaths| missed(party, moment, &deaths, &way()).len();
        let (agent, database) = (Party::Agent, Party::Database);
        assert_eq!(told(agent, Moment::During, deaths(&["1", "2"], &["1"], 0)), 0);
        assert_eq!(told(agent, Moment::During, deaths(&["1", "2"], &["1", "2"], 0)), 1, "each was over");
        assert_eq!(told(agent, Moment::During, deaths(&["1"], &[], 0)), 1, "one was spared");
        assert_eq!(told(agent, Moment::During, Deaths::default()), 2, "nobody died");
        assert_eq!(told(agent, Moment::Again, deaths(&["1", "2"], &[], 0)), 1, "nobody died in a recovery");
        assert_eq!(told(agent, Moment::Again, deaths(&["1", "2"], &[], 1)), 0);
        // Not every step asks a database.
        assert_eq!(told(database, Moment::During, deaths(&["1"], &["1"], 0)), 0);
        assert_eq!(told(database, Moment::During, Deaths::default()), 1);
    }

    #[test]
    fn a_run_that_went_another_way_is_wrong_wherever_it_did() {
        let wrong = |party, way: &Way| wrong(party, way, &undisturbed()).len();
        assert_eq!(wrong(Party::Leader, &way()), 0);
        let faults: [fn(&mut Way); 4] = [
            |way| {
                way.begun.remove("2");
            },
            |way| {
                way.ordered.insert("2/undo".to_owned());
            },
            |way| way.asked.clear(),
            |way| way.view = json!({ "steps": [{}] }),
        ];
        for (number, fault) in faults.into_iter().enumerate() {
            let mut other = way();
            fault(&mut other);
            assert_eq!(wrong(Party::Leader, &other), 1, "{number}");
            // A killed agent may have done what it never said that it began.
            assert_eq!(wrong(Party::Agent, &other), usize::from(number > 0), "{number}");
        }
    }

    #[test]
    fn an_order_counts_if_only_its_agent_has_logged_it() {
        let unlogged = Way { ordered: steps_of(&["1"]), ..way() };
        assert_eq!(wrong(Party::Leader, &unlogged, &undisturbed()), Vec::<String>::new());
        let left_out = Way { begun: steps_of(&["1"]), ..unlogged };
        assert_eq!(wrong(Party::Agent, &left_out, &undisturbed()).len(), 1);
    }

    #[test]
    fn two_worlds_have_the_same_steps_and_two_turns_are_two() {
        let world = |network: &str| [format!("11[{network}.22]"), format!("11[{network}.23]"), "4".to_owned()].into();
        assert_eq!(nowhere(&world("127.101.83")), nowhere(&world("127.105.32")));
        assert_eq!(nowhere(&world("127.101.83")).len(), 3);
    }
}
