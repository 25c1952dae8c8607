//! Tests the complete table of task status transitions.

use baton_engine::state::{TaskStatus, run::ActionAfterTaskCancellation};
use baton_model::{outcome::TaskOutcome, time::Moment};

fn all() -> Vec<(&'static str, TaskStatus)> {
    let ended = |outcome| TaskStatus::Ended { outcome };
    vec![
        ("pending", TaskStatus::Pending),
        ("due", TaskStatus::Due { index: 1, since: Moment(0), not_before: Moment(0) }),
        ("fencing", TaskStatus::Fencing { index: 1, since: Moment(0), intent: ActionAfterTaskCancellation::Retry }),
        ("unchanged", ended(TaskOutcome::Unchanged)),
        ("changed", ended(TaskOutcome::Changed)),
        ("failed", ended(TaskOutcome::Failed)),
        ("refused", ended(TaskOutcome::Refused)),
        ("unknown", ended(TaskOutcome::Unknown)),
        ("skipped", TaskStatus::Skipped { why: String::new() }),
    ]
}

#[test]
fn only_expected_task_status_transitions_are_allowed() {
    let every_end = "unchanged changed failed refused unknown";
    let table: Vec<(&str, String)> = vec![
        ("pending", "due skipped".to_owned()),
        ("due", format!("fencing {every_end} skipped")),
        ("fencing", format!("pending fencing {every_end} skipped")),
        ("unchanged", String::new()),
        ("changed", String::new()),
        ("failed", "pending due skipped".to_owned()),
        ("refused", "pending due skipped".to_owned()),
        ("unknown", format!("fencing {every_end} skipped")),
        ("skipped", String::new()),
    ];
    for ((from, status), (row, expected)) in all().iter().zip(&table) {
        assert_eq!(from, row);
        let legal: Vec<&str> =
            all().iter().filter(|(_, next)| status.can_transition_to(next)).map(|(to, _)| *to).collect();
        assert_eq!(legal.join(" "), *expected, "from {from}");
    }
}
