//! Checks the data-loss estimate of a failover. Baton must refuse to fail over until an operator accepts the estimated
//! loss, and the figures must match the SQL Server simulator's state.

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::actual_state::EndOfLogLsnsByDatabase;
use crate::{
    genesys::{GenesysInstallation, installation::NAME},
    story::{ScenarioReporter, command::PRIMARY_IS_OFF},
};

/// Checks that Baton refuses the failover if `--accept-data-loss` is missing or names the wrong group.
pub fn check_refusals(lab: &GenesysInstallation, reporter: &mut ScenarioReporter) -> Result<()> {
    let before = lab.cluster.json(&["runs", NAME])?;
    for (label, flag, code) in [
        ("refused without --accept-data-loss", None, "BTN-0170"),
        ("refused with the wrong group name", Some("--accept-data-loss=frame"), "BTN-0171"),
    ] {
        let mut parts = vec!["failover", NAME, "--reason", "site 1 has no power", PRIMARY_IS_OFF, "--yes"];
        parts.extend(flag);
        let output = lab.cluster.baton(&parts)?;
        let (shown, error) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        let last = error.lines().rfind(|line| line.contains("BTN-")).unwrap_or_default().trim().to_owned();
        let all = format!("{shown}{error}");
        let shows = all.contains("data-loss estimate") && all.contains("UNSENT");
        reporter.check(label, output.status.code() == Some(5) && last.contains(code) && shows, last);
    }
    let after = lab.cluster.json(&["runs", NAME])?;
    reporter.check("no run was started", before == after, format!("{} runs", after.as_array().map_or(0, Vec::len)));
    Ok(())
}

fn known(figure: &Value) -> Option<&Value> {
    figure.get("known").map(|known| &known["value"])
}

fn lsn(figure: &Value) -> Option<i128> {
    known(figure)?.as_str()?.parse().ok()
}

/// Compares Baton's data-loss estimate with the SQL Server simulator's state. The estimate must show the exact LSN of
/// the failover target, and the last LSN that the old primary reported. The estimated loss must be at least the actual
/// loss.
pub fn check_figures(
    lab: &GenesysInstallation,
    reporter: &mut ScenarioReporter,
    actual: &EndOfLogLsnsByDatabase,
) -> Result<()> {
    let view = lab.cluster.json(&["plan", NAME, "failover"])?;
    let estimate =
        view.get("bill").filter(|estimate| !estimate.is_null()).context("the plan has no data-loss estimate")?;
    let databases = estimate["databases"].as_array().cloned().unwrap_or_default();
    reporter.check(
        "the estimate covers every database",
        databases.len() == actual.0.len(),
        databases.len().to_string(),
    );
    for row in &databases {
        let name = row["name"].as_str().unwrap_or("?");
        let Some(end) = actual.0.get(name) else {
            reporter.check(&format!("{name}: data-loss estimate"), false, "no such database");
            continue;
        };
        let target = lsn(&row["target"]["log"]);
        let exact = target.is_some_and(|lsn| lsn == end.target.0 || lsn == end.target.1);
        reporter.check(
            &format!("{name}: the LSN of Node 2 is exact"),
            exact,
            format!("{target:?}, actual {:?}", end.target),
        );
        let old = lsn(&row["old"]["log"]);
        let plausible = old.is_some_and(|lsn| lsn <= end.old.0.max(end.old.1));
        reporter.check(
            &format!("{name}: the last reported LSN of Node 1 is not ahead of its log"),
            plausible,
            format!("{old:?}, actual {:?}", end.old),
        );
        let lost_ms = end.old_commit_ms - end.target_commit_ms;
        let most = row["loss"].get("at_most").map(|loss| (span(&loss["commits"]), span(&loss["since"])));
        // Allow a tolerance of 10 ms for rounding. The estimate is in whole milliseconds, and SQL Server rounds times
        // to 3.33 ms.
        let covers = most.is_some_and(|(commits, since)| commits + since + 10 >= lost_ms);
        reporter.check(
            &format!("{name}: the actual loss does not exceed the estimate"),
            covers,
            format!("{}, actual {lost_ms} ms", row["loss"]),
        );
    }
    Ok(())
}

/// Parses a JSON duration, a number or a string, into milliseconds.
fn span(value: &Value) -> i64 {
    if let Some(number) = value.as_i64() {
        return number;
    }
    value.as_str().and_then(|text| text.parse::<baton_model::time::TimeSpan>().ok()).map_or(0, |span| span.0 as i64)
}

/// Checks that the run records the accepted data loss.
pub fn check_acceptance_recorded(lab: &GenesysInstallation, reporter: &mut ScenarioReporter, run: &str) -> Result<()> {
    let view = lab.cluster.json(&["show", run])?;
    let acceptance = &view["accepted_loss"];
    let ok =
        acceptance["typed"] == NAME && acceptance["bill"]["databases"].as_array().is_some_and(|all| !all.is_empty());
    let parts = format!(
        "typed {}, {} databases",
        acceptance["typed"],
        acceptance["bill"]["databases"].as_array().map_or(0, Vec::len)
    );
    reporter.check("the run records the acceptance and its data-loss estimate", ok, parts);
    Ok(())
}
