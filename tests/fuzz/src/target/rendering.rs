//! Fuzz targets for CLI rendering of plans, runs and lost rows. Text from a coordinator or host must never be able to
//! control the operator's terminal.

use baton_cli::output::{lost_rows, plan, run, style::OutputStyle};
use baton_model::plan::ExecutionPlan;
use baton_status::view::{PlanView, RunView};
use serde_json::json;

use super::{FuzzTarget, combine_shapes, shape, shape_of, text};
use crate::corpus;

pub(super) const ALL: &[FuzzTarget] = &[
    FuzzTarget {
        name: "lost-rows",
        description: "rendering of lost rows (CSV)",
        corpus: lost_rows_corpus,
        feed: render_rows,
    },
    FuzzTarget {
        name: "picture",
        description: "rendering of plans and runs",
        corpus: plan_view_corpus,
        feed: render_views,
    },
];

pub(super) fn terminal_style(width: usize) -> OutputStyle {
    OutputStyle { width, color: false, unicode: true, zone: jiff::tz::TimeZone::UTC }
}

/// Text from a host must not be able to send control sequences to the operator's terminal.
fn assert_no_control_characters(output: &str) {
    let control = output.chars().find(|c| c.is_control() && !matches!(c, '\n' | '\t'));
    assert_eq!(control, None, "the output contains a control character");
}

fn lost_rows_corpus() -> Vec<Vec<u8>> {
    [
        "sequence,transaction,schema,table,change,key,values\n1,2,public,t,I,,\"{\"\"a\"\": 1}\"\n",
        "a,b\r\n\"x\r\ny\",\"\"\"\"\r\n",
        "\"",
        "a\n\u{202e}b\u{0}\n日本語\n",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}

fn render_rows(case: &[u8]) -> u64 {
    let read = lost_rows::DatabaseLostRows::read("fdb", &text(case));
    let again = [read.clone(), read];
    let written = lost_rows::csv(&again[..1]);
    let output = lost_rows::tables(&again, &terminal_style(1 + case.len() % 120));
    assert_no_control_characters(&output);
    combine_shapes([
        shape(&written.chars().filter(|c| !c.is_alphanumeric()).take(40).collect::<String>()),
        again[0].rows.len().min(5) as u64,
    ])
}

fn plan_view_corpus() -> Vec<Vec<u8>> {
    let golden = corpus::texts("coordinator/engine/tests/golden", ".json");
    let mut found: Vec<Vec<u8>> = Vec::new();
    for text in golden {
        let read: serde_json::Value = serde_json::from_slice(&text).unwrap_or_default();
        if let Some(plan) = read.pointer("/body/command/start_run/plan") {
            let Ok(plan) = serde_json::from_value::<ExecutionPlan>(plan.clone()) else { continue };
            let view = PlanView {
                blockers: Vec::new(),
                refused: None,
                digest: plan.digest(),
                consequence: "The role moves.".to_owned(),
                plan,
                bill: None,
                observations: Vec::new(),
                warnings: vec!["step 1 would not succeed".to_owned()],
                fails_after_move: vec!["step 2 would halt it".to_owned()],
                data_at_risk: Vec::new(),
            };
            found.push(serde_json::to_vec(&view).expect("a view can be written"));
        }
    }
    found.push(json!({}).to_string().into_bytes());
    found
}

fn render_views(case: &[u8]) -> u64 {
    let width = 1 + case.len() % 140;
    let plan = serde_json::from_slice::<PlanView>(case).map(|view| plan::render(&view, &terminal_style(width)));
    let run = serde_json::from_slice::<RunView>(case).map(|view| run::show(&view, &terminal_style(width)));
    combine_shapes([
        shape_of(plan.map(|text| text.lines().count().min(30))),
        shape_of(run.map(|text| text.lines().count().min(30))),
    ])
}
