//! One state of a group and one loss: how to reach the state, and how to cause the loss.

use std::{fs, time::Instant};

use anyhow::{Result, ensure};
use baton_lab::{namespaces::network::COORDINATORS, postgresql::NAME};
use baton_test_kit::poll::poll_until;
use rand::{RngExt as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::Value;

use crate::healing::fixture::{HOSTS, HealingGroup, HealingOptions, MEMBERS, RECOVERY_TIMEOUT};

/// The site of the primary.
const HOME: &str = "east";
/// The repairs react to a degradation within this many seconds.
const SETTLE_SECONDS: u64 = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replication {
    Asynchronous,
    /// Turned on by the `synchronous` runbook.
    Synchronous,
    SelfHealing {
        count: u8,
        min: u8,
        fencing: &'static str,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Automation {
    On,
    Paused,
    Observe,
}

/// What is wrong before the loss. The number is a standby's host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Degradation {
    None,
    HostOff(usize),
    ServerKilled(usize),
    ReplayPaused(usize),
    AgentKilled(usize),
    CoordinatorKilled,
    SynchronousOff,
}

#[derive(Debug, Clone)]
pub struct Case {
    pub sites: Vec<&'static str>,
    /// The site of the third coordinator, if it has no server beside it.
    pub third_site: &'static str,
    pub replication: Replication,
    pub automation: Automation,
    pub degradation: Degradation,
    /// `server`, `host` or `site`.
    pub loss: &'static str,
}

fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(rng).expect("there is a choice")
}

impl Case {
    pub fn random(rng: &mut StdRng) -> Self {
        let (servers, has_two_sites) = (rng.random_range(2..=HOSTS.len()), rng.random_ratio(2, 3));
        let mut sites = vec![HOME; servers];
        if has_two_sites {
            sites[1..].iter_mut().for_each(|site| *site = pick(rng, &[HOME, "west", "west"]));
            sites[rng.random_range(1..servers)] = "west";
        }
        let count = pick(rng, &[1, 1, 2]);
        let healing = Replication::SelfHealing {
            count,
            min: pick(rng, &[0, 0, 1]),
            fencing: pick(rng, &["standbys", "standbys", "lease", "quorum"]),
        };
        let replication = pick(rng, &[Replication::Asynchronous, Replication::Synchronous, healing, healing, healing]);
        let standby = rng.random_range(1..servers);
        let degradations = [
            Degradation::HostOff(standby),
            Degradation::ServerKilled(standby),
            Degradation::ReplayPaused(standby),
            Degradation::AgentKilled(standby),
            Degradation::CoordinatorKilled,
            Degradation::SynchronousOff,
        ];
        Self {
            sites,
            third_site: pick(rng, &[HOME, "west", "north", "north"]),
            replication,
            automation: pick(
                rng,
                &[Automation::On, Automation::On, Automation::On, Automation::Paused, Automation::Observe],
            ),
            degradation: if rng.random_ratio(1, 2) { pick(rng, &degradations) } else { Degradation::None },
            loss: pick(
                rng,
                if has_two_sites { &["server", "host", "site", "site"] } else { &["server", "host", "host"] },
            ),
        }
    }

    fn is_self_healing(&self) -> bool {
        matches!(self.replication, Replication::SelfHealing { .. })
    }

    pub fn options(&self) -> HealingOptions {
        let overrides = "automatic: { grace: 5s }";
        let options = match self.replication {
            Replication::SelfHealing { fencing, .. } => HealingOptions::with_fencing(fencing, overrides),
            _ => HealingOptions { is_self_healing: false, ..HealingOptions::with_overrides(overrides) },
        };
        HealingOptions { sites: self.sites.clone(), ..options }
    }

    /// Brings a healthy group into this state, and returns the forecast for the loss once it has settled.
    pub fn prepare(&self, group: &mut HealingGroup) -> Result<Value> {
        if self.sites.len() < COORDINATORS.len() {
            self.place_third_coordinator(group)?;
        }
        match self.replication {
            Replication::Asynchronous => group.run("synchronous", &["-i", "on=false"])?,
            Replication::Synchronous => {}
            Replication::SelfHealing { count, min, .. } => {
                let rule = format!("{{ synchronous: {{ count: {count}, min: {min} }} }}");
                group.reconfigure(&format!("replication: {rule}"))?;
                let required = usize::from(count).min(self.sites.len() - 1);
                poll_until(RECOVERY_TIMEOUT, "new synchronous standbys", || {
                    let setting = group.query(0, "current_setting('synchronous_standby_names')")?;
                    ensure!(setting.starts_with(&format!("ANY {required} ")), "{setting}");
                    ensure!(group.status()?["open_run"].is_null());
                    Ok(())
                })?;
            }
        }
        match self.automation {
            Automation::On => {}
            Automation::Paused => drop(group.command(&["auto", "pause", NAME])?),
            Automation::Observe => group.reconfigure("automatic: { mode: observe }")?,
        }
        ensure!(group.status()?["primary"] == MEMBERS[0], "the group has failed over before the loss");
        self.degrade(group)?;
        self.wait_for_stable_forecast(group)
    }

    fn place_third_coordinator(&self, group: &mut HealingGroup) -> Result<()> {
        let file = group.cluster.directory().join(COORDINATORS[2]).join("coordinator.toml");
        fs::write(&file, format!("site = \"{}\"\n{}", self.third_site, fs::read_to_string(&file)?))?;
        group.cluster.kill_coordinator(2);
        group.cluster.start_coordinator(&group.registry, 2)?;
        group.cluster.wait_for_agents(&HOSTS[..self.sites.len()], RECOVERY_TIMEOUT)
    }

    fn degrade(&self, group: &mut HealingGroup) -> Result<()> {
        match self.degradation {
            Degradation::None => {}
            Degradation::HostOff(host) => group.power_off(host)?,
            Degradation::ServerKilled(host) => group.servers[host].power_off()?,
            Degradation::ReplayPaused(host) => group.sql(host, "SELECT pg_wal_replay_pause()")?,
            Degradation::AgentKilled(host) => group.cluster.kill_agent(HOSTS[host]),
            Degradation::CoordinatorKilled => group.cluster.kill_coordinator(2),
            Degradation::SynchronousOff => group.run("synchronous", &["-i", "on=false"])?,
        }
        Ok(())
    }

    /// A silent agent takes some seconds to count as lost, and the repairs then change the state again. As the
    /// `grace` runs out, the recovery of a failed server changes from a restart to a failover.
    fn wait_for_stable_forecast(&self, group: &HealingGroup) -> Result<Value> {
        let is_settled = self.degradation == Degradation::None && self.loss != "server";
        let quiet = if is_settled { 0 } else { SETTLE_SECONDS };
        let mut last = (Value::Null, Instant::now());
        poll_until(RECOVERY_TIMEOUT, "stable forecast", || {
            let status = group.status()?;
            let mut forecasts = status["forecast"].as_array().into_iter().flatten();
            let forecast = forecasts.find(|own| own["loss"] == self.loss).cloned().unwrap_or_default();
            let hosts: Vec<_> =
                (0..self.sites.len()).map(|own| &status["members"][own]["hosts"][0]["reached_by"]).collect();
            let state = serde_json::json!([forecast["recovery"], forecast["to"], forecast["command"], hosts]);
            if state != last.0 || !status["open_run"].is_null() {
                last = (state, Instant::now());
            }
            if let Degradation::HostOff(host) | Degradation::AgentKilled(host) = self.degradation {
                ensure!(hosts[host].as_array().is_some_and(Vec::is_empty), "{} still counts as reachable", HOSTS[host]);
            }
            if let Degradation::ServerKilled(host) | Degradation::ReplayPaused(host) = self.degradation {
                let is_ready = status["members"][host]["replication"]["assessment"] == "ready";
                ensure!(!is_ready || self.is_self_healing(), "no sample has shown the state of {} yet", HOSTS[host]);
            }
            ensure!(!forecast.is_null() && status["open_run"].is_null(), "there is no forecast: {status}");
            ensure!(last.1.elapsed().as_secs() >= quiet, "it has just changed: {forecast}");
            Ok(forecast)
        })
    }

    pub fn cause_loss(&self, group: &mut HealingGroup) -> Result<()> {
        let mut sites = self.sites.clone();
        sites.resize(sites.len().max(COORDINATORS.len()), self.third_site);
        match self.loss {
            "server" => group.servers[0].power_off(),
            "host" => group.power_off(0),
            _ => (0..sites.len()).filter(|&node| sites[node] == HOME).try_for_each(|node| group.power_off(node)),
        }
    }
}
