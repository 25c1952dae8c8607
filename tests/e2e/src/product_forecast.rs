//! Compares a product's forecast with a table's expectation, and then with the event.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    cluster::TestBatonCluster,
    story::{RunOutputVerbosity, ScenarioReporter, command},
};
use baton_test_kit::poll::poll_until;
use serde_json::Value;

/// The deadline of every wait. It allows for a lease to expire on a loaded machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(180);

/// The state of the standby before the loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standby {
    Healthy,
    /// Its server runs, but replication is paused.
    Paused,
    Down,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// The primary's database server dies, while its host and agent stay up.
    Server,
    /// All hosts of the primary member are lost.
    Host,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recovery {
    Automatic,
    Manual,
    None,
}

/// A forecast that matched its expectation, with the state of the group before the loss.
pub struct RecordedForecast {
    group: &'static str,
    recovery: Recovery,
    forecast: Value,
    primary: Value,
    newest_run: Option<String>,
}

impl RecordedForecast {
    /// Waits until the status reflects the standby's state, and forecasts `recovery` for the loss. The product
    /// replicates asynchronously, so a forecast that rules out data loss is wrong.
    pub fn wait_for(cluster: &TestBatonCluster, group: &'static str, row: (Standby, Loss, Recovery)) -> Result<Self> {
        Self::wait_for_data_loss(cluster, group, row, true)
    }

    pub(crate) fn wait_for_data_loss(
        cluster: &TestBatonCluster,
        group: &'static str,
        (standby, loss, recovery): (Standby, Loss, Recovery),
        may_lose_data: bool,
    ) -> Result<Self> {
        let [loss, expected] = [format!("{loss:?}"), format!("{recovery:?}")].map(|name| name.to_lowercase());
        poll_until(TIMEOUT, &format!("forecast {expected} for the loss of the {loss}"), || {
            let status = command::group(cluster, group)?;
            let replication = &status["members"][1]["replication"];
            let is_ready = replication["assessment"] == "ready";
            let is_sampled = replication.is_object() && replication["problem"] != "not_sampled";
            ensure!(is_sampled && is_ready == (standby == Standby::Healthy), "{replication}");
            let forecast = entries(&status["forecast"]).find(|forecast| forecast["loss"] == loss.as_str());
            let forecast = forecast.context("the status has no such forecast")?.clone();
            ensure!(forecast["recovery"] == expected.as_str(), "{forecast}");
            ensure!(recovery == Recovery::None || (forecast["data_loss"] == "possible") == may_lose_data, "{forecast}");
            let (primary, newest_run) = (status["primary"].clone(), command::newest_run(cluster, group)?);
            Ok(Self { group, recovery, forecast, primary, newest_run })
        })
    }

    /// Checks that the recovery is as forecast. Call it after the loss, and then check that the new primary serves.
    pub fn check_event(&self, cluster: &TestBatonCluster) -> Result<()> {
        let (group, before) = (self.group, self.newest_run.as_deref());
        let (reporter, quiet) = (&mut ScenarioReporter::new(group), RunOutputVerbosity::Quiet);
        match self.recovery {
            Recovery::Automatic => {
                command::wait_for_automatic_run(cluster, reporter, quiet, group, before, TIMEOUT)?;
            }
            Recovery::Manual => {
                self.wait_until_loss_is_left_to_operator(cluster)?;
                let words = fill_command(self.forecast["command"].as_str().unwrap_or_default(), group)?;
                command::run(cluster, reporter, quiet, &Vec::from_iter(words.iter().map(String::as_str)))
                    .with_context(|| format!("{}", self.forecast))?;
            }
            Recovery::None => {
                self.wait_until_loss_is_left_to_operator(cluster)?;
                let accept = format!("--accept-data-loss={group}");
                let output = cluster.baton(&["failover", group, &accept, "--yes", "--detach", "--reason", "test"])?;
                let has_started = command::newest_run(cluster, group)? != self.newest_run;
                ensure!(!output.status.success() && !has_started, "a failover started: {output:?}");
                return Ok(());
            }
        }
        let primary = command::group(cluster, group)?["primary"].take();
        ensure!(primary == self.forecast["to"], "the primary is {primary}: {}", self.forecast);
        Ok(())
    }

    /// Waits until Baton has seen the loss and has decided against an automatic failover.
    fn wait_until_loss_is_left_to_operator(&self, cluster: &TestBatonCluster) -> Result<()> {
        let missed = format!("{}/automatic/missed", self.group);
        poll_until(TIMEOUT, "detection of the loss", || {
            let status = cluster.json(&["status", self.group])?;
            let primary = entries(&status["members"]).find(|member| member["name"] == self.primary);
            let replication = &primary.context("the primary is not a member")?["replication"];
            ensure!(replication["role"] != "primary", "{replication}");
            let has_decided = entries(&status["matters"]).any(|alert| alert["key"] == missed.as_str());
            ensure!(status["automatic"]["mode"] != "on" || has_decided, "{}", status["matters"]);
            Ok(())
        })?;
        let newest_run = command::newest_run(cluster, self.group)?;
        ensure!(newest_run == self.newest_run, "{newest_run:?} started automatically: {}", self.forecast);
        Ok(())
    }
}

/// Returns the arguments of a recommended command, with a value for each `…`, and the group's name for its prompt.
pub fn fill_command(line: &str, group: &str) -> Result<Vec<String>> {
    let line = line.strip_prefix("baton ").with_context(|| format!("{line:?} is not a baton command"))?;
    let line = line.replace("--accept-data-loss", &format!("--accept-data-loss={group}"));
    Ok(line.split_whitespace().map(|word| word.replace('…', "test").replace(['"', '\''], "")).collect())
}

pub(crate) fn entries(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
