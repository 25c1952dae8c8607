//! Steps with `on_failure: rollback`.

use baton_engine::command::{AutomaticWord, Command};
use baton_model::{
    outcome::Outcome::*,
    plan::{OnFailure, Step},
};

use crate::world::{World, act, group, transfer, undoable};

fn rolling_back(step: Step) -> Step {
    Step { on_failure: OnFailure::Rollback, ..step }
}

#[test]
fn certain_failure_fences_open_tasks_and_undoes_the_run() {
    let mut world = World::at(7);
    let stages = vec![
        vec![undoable("1", &["h1"])],
        vec![rolling_back(undoable("2", &["h2", "h3"]))],
        vec![transfer("3", false)],
    ];
    let run = world.start(stages);
    world.report(&run, "1@h1#1", Changed);
    world.report(&run, "2@h2#1", Failed);
    assert_eq!((world.phase(&run), world.orders().as_str()), ("aborting", ""), "h3 may still be at work");
    world.acknowledge(&run, "h3");
    for task in ["2/undo@h2#1", "2/undo@h3#1", "1/undo@h1#1"] {
        world.report(&run, task, Changed);
    }
    assert_eq!(world.phase(&run), "rolled back");
    assert!(world.state.groups[&group()].rollback.as_ref().is_some_and(|rollback| rollback.cause.contains("h2")));
    let rearm = Command::SetAutomatic { group: group(), word: AutomaticWord::Rearm };
    world.tell_as(crate::world::operator("ana"), "checked", None, rearm);
    assert_eq!(world.state.groups[&group()].rollback, None);
}

#[test]
fn unknown_outcome_and_failure_after_the_transfer_halt() {
    for (stages, outcome) in [
        (vec![vec![rolling_back(act("1", &["h1"]))], vec![transfer("2", false)]], Unknown),
        (vec![vec![transfer("0", false)], vec![rolling_back(act("1", &["h1"]))]], Failed),
    ] {
        let mut world = World::at(7);
        let run = world.start(stages);
        world.report(&run, "1@h1#1", outcome);
        assert_eq!(world.phase(&run), "halted");
    }
}
