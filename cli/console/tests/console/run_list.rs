//! Tests the filters of the runs page.

use baton_console::{page::runs, query::PageQuery};
use baton_platform::identity::OperatorRole;
use baton_status::view::{RunSummary, RunTriggerKind};

use crate::{browser::page_context, documents, rendering::render_text};

fn listed(runs: &[RunSummary], query: &str) -> Vec<u64> {
    let page = runs::render(runs, &PageQuery::parse(query), documents::at(7200), &page_context(OperatorRole::Viewer));
    render_text(&page).lines().filter_map(|line| line.strip_prefix("pom-")?.parse().ok()).collect()
}

fn run(number: u64, summary: RunSummary) -> RunSummary {
    RunSummary { id: format!("pom-{number}").parse().unwrap(), ..summary }
}

#[test]
fn filters_select_runs_and_open_runs_come_first() {
    let runs = [
        run(4, RunSummary { started: documents::ana(7000, "Kernel update"), ..documents::skipped().summary }),
        run(3, RunSummary { trigger: Some(RunTriggerKind::AutomaticRepair), ..documents::skipped().summary }),
        run(2, documents::rolled_back().summary),
        run(1, documents::halted().summary),
    ];
    for (query, expected) in [
        ("", &[1, 4, 2][..]),
        ("repairs=shown", &[1, 4, 3, 2]),
        ("trigger=repair", &[3]),
        ("state=attention", &[1]),
        ("state=failed&group=pom", &[2]),
        ("hours=1", &[4]),
        ("text=kernel", &[4]),
        ("runbook=other", &[]),
    ] {
        assert_eq!(listed(&runs, query), expected, "{query}");
    }
}

#[test]
fn page_number_is_kept_within_the_list() {
    let runs: Vec<_> = (1..=52).map(|number| run(number, documents::skipped().summary)).collect();
    assert_eq!(["p=0", "p=x", "p=2", "p=99"].map(|query| listed(&runs, query).len()), [50, 50, 2, 2]);
}
