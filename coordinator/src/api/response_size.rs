//! Fits an API response into the size limit by truncating its longest text fields.
//!
//! An oversized response cannot be sent, so an operator would see nothing during an incident. A truncated task output
//! records how many bytes were omitted, and `baton output` fetches the full text.

use std::io;

use baton_model::{
    ids::{HostName, StepId},
    outcome::{DryRunObservation, TaskOutput},
};
use baton_status::view::{RunView, TaskDryRunResult};
use serde::Serialize;
use serde_json::{Value, json};

/// The combined size limit, in JSON bytes per response, for all text fields that have no limit of their own.
const BUDGET_BYTES: usize = 16 << 20;

/// A field of a document that can be truncated.
enum TruncatableResponseField<'a> {
    Text(&'a mut String),
    Output(&'a mut TaskOutput),
    Data(&'a mut Value),
}

/// Truncates the outputs of a run's tasks, except that of the selected task.
pub fn fit_run(view: &mut RunView, selected: Option<&(StepId, HostName)>) {
    fit_run_into(view, selected, BUDGET_BYTES);
}

fn fit_run_into(view: &mut RunView, selected: Option<&(StepId, HostName)>, budget: usize) {
    let mut parts = Vec::new();
    for step in &mut view.steps {
        parts.extend(step.stdin.iter_mut().map(|stdin| TruncatableResponseField::Text(&mut stdin.text)));
        let is_wanted = |host: &HostName| selected.is_some_and(|(of, on)| *of == step.id && on == host);
        for task in step.tasks.iter_mut().filter(|task| !is_wanted(&task.host)) {
            parts.extend([
                TruncatableResponseField::Output(&mut task.output),
                TruncatableResponseField::Data(&mut task.data),
                TruncatableResponseField::Text(&mut task.summary),
            ]);
            let fault = task.fault.as_mut();
            parts.extend(
                fault
                    .into_iter()
                    .flat_map(|fault| [&mut fault.message, &mut fault.remedy])
                    .map(TruncatableResponseField::Text),
            );
        }
    }
    fit(parts, budget);
}

/// Truncates the dry-run results, in which hosts describe what a plan would change, to fit the response size limit.
pub fn fit_observations(observed: &mut [TaskDryRunResult]) {
    let observation =
        observed.iter_mut().filter_map(|observed| observed.observation.as_mut()).map(|observation| match observation {
            DryRunObservation::InPlace { note: text }
            | DryRunObservation::Differs { change: text }
            | DryRunObservation::CannotTell { why: text } => TruncatableResponseField::Text(text),
        });
    fit(observation.collect(), BUDGET_BYTES);
}

fn fit(parts: Vec<TruncatableResponseField<'_>>, budget: usize) {
    let sizes: Vec<usize> = parts.iter().map(TruncatableResponseField::json_size).collect();
    let Some(limit) = per_field_limit(sizes.clone(), budget) else { return };
    for (part, size) in parts.into_iter().zip(sizes).filter(|(_, size)| *size > limit) {
        part.truncate(size, limit);
    }
}

/// Returns the largest size limit per field that keeps the total within `budget`. Returns `None` if no field needs
/// truncating.
fn per_field_limit(mut sizes: Vec<usize>, mut budget: usize) -> Option<usize> {
    sizes.sort_unstable();
    let mut remaining = sizes.len();
    for size in sizes {
        let fair = budget / remaining;
        if size > fair {
            return Some(fair);
        }
        budget -= size;
        remaining -= 1;
    }
    None
}

impl TruncatableResponseField<'_> {
    /// Returns the size of this field as JSON, in bytes. An escaped character may take six bytes.
    fn json_size(&self) -> usize {
        match self {
            TruncatableResponseField::Text(text) => json_length(text),
            TruncatableResponseField::Output(output) => json_length(output),
            TruncatableResponseField::Data(data) => json_length(data),
        }
    }

    fn truncate(self, size: usize, limit: usize) {
        match self {
            TruncatableResponseField::Text(text) => {
                text.truncate(text.floor_char_boundary(text.len() * limit / size));
                text.push('…');
            }
            TruncatableResponseField::Output(output) => {
                let bytes = output.head.len() + output.tail.len();
                let kept = bytes * limit / size;
                // Keep mostly the tail, where a program reports why it failed.
                let ending = if output.tail.is_empty() { &output.head } else { &output.tail };
                let start = ending.len().saturating_sub(kept - kept / 4);
                let tail = ending[ending.ceil_char_boundary(start)..].to_owned();
                output.head.truncate(output.head.floor_char_boundary(kept / 4));
                output.omitted_bytes += (bytes - output.head.len() - tail.len()) as u64;
                output.tail = tail;
            }
            TruncatableResponseField::Data(data) => {
                *data = json!({ "left_out": format!("{size} bytes, too large for the response") })
            }
        }
    }
}

fn json_length(value: &(impl Serialize + ?Sized)) -> usize {
    let mut counted = ByteCounter(0);
    serde_json::to_writer(&mut counted, value).expect("views have string keys and no failing serializers");
    counted.0
}

struct ByteCounter(usize);

impl io::Write for ByteCounter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use baton_engine::{
        apply::{LogPosition, apply},
        command::{LogCommand, Proposal, ProposalResult},
        due::pending_work,
        state::ReplicatedState,
    };
    use baton_model::{
        author::{ChangeActor, ChangeAuthor},
        outcome::{DATA_BYTES_MAX, TaskOutcome, TaskReport},
        time::Moment,
    };
    use baton_planner::PlanRequest;

    use super::*;
    use crate::{
        agents::sessions::AgentSessionRegistry,
        fixtures::stored,
        state::definitions::{runbook_of, situation_of},
        views,
    };

    /// The tests use a tenth of the real size budget, because counting bytes is slow in a debug build.
    const BUDGET: usize = BUDGET_BYTES / 10;

    #[test]
    fn oversized_response_truncates_longest_fields_equally() {
        assert_eq!(per_field_limit(vec![5, 1, 4], 10), None);
        assert_eq!(per_field_limit(vec![50, 1, 40], 11), Some(5));
        assert_eq!(per_field_limit(Vec::new(), 0), None);
        let observation = TaskOutput::bounded(&"line ".repeat(3_000));
        let mut outputs = vec![observation.clone(); 110];
        fit(outputs.iter_mut().map(TruncatableResponseField::Output).collect(), BUDGET);
        assert!(outputs.iter().all(|output| *output == observation), "they fit");
        fit(outputs.iter_mut().map(TruncatableResponseField::Output).collect(), 100_000);
        assert!(json_length(&outputs) < 100_000 + 110 * 100, "{}", json_length(&outputs));
        let bytes = |output: &TaskOutput| output.head.len() + output.tail.len() + output.omitted_bytes as usize;
        assert!(outputs.iter().all(|output| bytes(output) == 15_000 && output.tail.ends_with("line ")));
    }

    #[test]
    fn response_truncation_preserves_multibyte_characters() {
        let (mut text, mut data) = ("é".repeat(100), json!(["é"]));
        let mut output = TaskOutput { head: "é".repeat(100), omitted_bytes: 7, tail: "ü".repeat(100) };
        fit(
            vec![
                TruncatableResponseField::Text(&mut text),
                TruncatableResponseField::Output(&mut output),
                TruncatableResponseField::Data(&mut data),
            ],
            150,
        );
        assert!(text.ends_with("é…") && text.len() < 100, "{text}");
        assert!(output.head.starts_with('é') && output.tail.ends_with('ü') && output.omitted_bytes > 300, "{output:?}");
        assert_eq!(data, json!(["é"]));
    }

    /// Regression test: a run with oversized task reports could not be shown, and commands on it got no response.
    #[test]
    fn run_with_oversized_reports_is_truncated_to_fit_response() {
        let hosts: Vec<String> = (1..=11).map(|number| format!("h{number}")).collect();
        let file = format!(
            "group: wide\nprimary: a\nmembers: {{ a: {{ hosts: {{ all: [{}] }} }} }}\nhosts: {{ {} }}\nrunbooks: {{ failover: failover.yaml }}\n",
            hosts.join(", "),
            hosts.iter().map(|host| format!("{host}: {{ address: {host}.example }}")).collect::<Vec<_>>().join(", "),
        );
        let turns: Vec<String> = (1..=10).map(|turn| turn.to_string()).collect();
        let runbook = format!(
            "runbook: failover\nvars: {{ turns: [{}] }}\nsteps:\n  - name: Dump\n    on: all\n    for: \"${{vars.turns}}\"\n    exec.run: {{ argv: [/bin/dump], repeatable: true }}\n",
            turns.join(", "),
        );
        let (group, stored) = stored(&file, &runbook);
        let request = PlanRequest {
            runbook: "failover".parse().expect("a name"),
            to: None,
            inputs: BTreeMap::new(),
            reason: String::new(),
            overrides: BTreeMap::new(),
            accepted_data_loss: false,
            now: Moment(1),
        };
        let read = runbook_of(&stored, "wide", &request.runbook).expect("a valid runbook");
        let plan = baton_planner::plan(&group, &read, &situation_of(&stored), &request).expect("a plan");
        let mut state =
            ReplicatedState { index: 1, groups: [(group.name, stored)].into(), ..ReplicatedState::default() };
        let mut apply_command = |command: LogCommand| {
            let author =
                ChangeAuthor { who: ChangeActor::Operator("ana".to_owned()), when: Moment(1), why: String::new() };
            let position = LogPosition { index: state.index + 1, term: 1 };
            let answer = apply(&mut state, position, &Proposal { author, request: None, command });
            assert!(matches!(answer, ProposalResult::Started { .. } | ProposalResult::Done), "{answer:?}");
            pending_work(&state, Moment(1)).orders
        };
        let digest = plan.digest();
        let mut orders =
            apply_command(LogCommand::StartRun { plan: Box::new(plan), digest, acceptance: None, cause: None });
        let report = TaskReport {
            outcome: TaskOutcome::Changed,
            summary: "it is dumped".to_owned(),
            fault: None,
            output: TaskOutput::bounded(&"x".repeat(20_000)),
            data: json!({ "rows": "y".repeat(DATA_BYTES_MAX - 100) }),
            attachments: Vec::new(),
            started: Moment(1),
            ended: Moment(1),
        };
        // Report 109 of the 110 tasks, so that the run stays active.
        for _ in 1..110 {
            let task = orders.pop().expect("another pending task").task;
            orders = apply_command(LogCommand::ReportTask { task, report: Box::new(report.clone()) });
        }
        let run = state.runs.values().next().expect("the run exists");
        let mut view = views::run::view(run, state.level, &AgentSessionRegistry::new().0, Moment(1));
        let tasks = view.steps.iter().map(|step| step.tasks.len()).sum::<usize>();
        assert!(tasks == 110 && json_length(&view) > 2 * BUDGET, "{tasks} {}", json_length(&view));
        let selected = (view.steps[7].id.clone(), "h3".parse().expect("a name"));
        fit_run_into(&mut view, Some(&selected), BUDGET);
        // Allow some bytes beyond the budget for names, states and the selected task's output.
        assert!(json_length(&view) < BUDGET + 200_000, "{}", json_length(&view));
        let whole = view.steps[7].tasks.iter().filter(|task| task.output == report.output);
        assert_eq!(whole.map(|task| task.host.as_str()).collect::<Vec<_>>(), ["h3"]);
    }
}
