//! Judges a group from its servers and clients, and checks that Baton's alerts agree.

use std::{
    collections::BTreeMap,
    fs, thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;

use super::{
    faults::InjectedFault,
    fixture::{HOSTS, HealingGroup, RECOVERY_TIMEOUT},
    routing::Route,
};

/// How long clients may be unable to commit, or be unprotected, without an alert that names the cause.
pub const ALERT_DEADLINE: Duration = Duration::from_secs(45);
/// How long an alert may outlive its cause.
const CLEAR_DEADLINE: Duration = Duration::from_secs(60);
/// The text of the alert that stands for a status without a quorum.
pub const NO_QUORUM: &str = "status has no quorum";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A server that takes longer to answer protects nothing.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// A route works if a client that started this recently has committed through it.
const ROUTE_SILENCE_MAX: Duration = Duration::from_secs(3);
/// A promotion needs room for a few WAL segments.
const PROMOTION_FREE_BYTES: u64 = 48 << 20;

#[derive(Debug, Clone)]
pub struct ObservedAlert {
    /// The key and the message.
    pub text: String,
    pub is_critical: bool,
}

impl ObservedAlert {
    /// Whether the alert reports steps that a move has left undone.
    pub fn reports_owed_steps(&self) -> bool {
        self.is_critical && self.text.contains("catch-up")
    }

    /// Whether the alert reports a crash that the server's log confirms. Such an alert stays for five minutes.
    fn reports_logged_crash(&self, group: &HealingGroup) -> bool {
        group.servers.iter().zip(HOSTS).any(|(server, host)| {
            self.text.contains(&format!("the server on {host} has crashed and recovered"))
                && fs::read_to_string(server.home.join("log"))
                    .is_ok_and(|log| log.contains("automatic recovery in progress"))
        })
    }

    /// Whether the alert tells an operator why this route is broken. An alert about a server does not.
    pub fn explains(&self, route: Route) -> bool {
        self.text.contains(&route.to_string()) || self.reports_owed_steps()
    }
}

pub fn read_alerts(group: &HealingGroup) -> Result<Vec<ObservedAlert>> {
    let output = group.cluster.baton(&["status", "-o", "json"])?;
    let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    if status["groups"].is_null() || !status["stale"].is_null() {
        let text = format!("{NO_QUORUM}: {}", String::from_utf8_lossy(&output.stderr).trim());
        return Ok(vec![ObservedAlert { text, is_critical: true }]);
    }
    let alert = |alert: &Value| {
        let (key, message) = alert["key"].as_str().zip(alert["says"].as_str()).context("an alert has no text")?;
        Ok(ObservedAlert { text: format!("{key}: {message}"), is_critical: alert["grade"] == "critical" })
    };
    status["matters"].as_array().into_iter().flatten().map(alert).collect()
}

/// Fails unless clients commit, and a synchronous standby could be promoted and serve them.
fn check_service(group: &HealingGroup) -> Result<()> {
    let primary = group.clients.current_writer().context("clients cannot commit")?;
    let synchronous = "SELECT string_agg(application_name, ' ') FROM pg_stat_replication \
                       WHERE state = 'streaming' AND sync_state IN ('sync', 'quorum')";
    let synchronous = group.query_within(QUERY_TIMEOUT, primary, synchronous)?;
    for (host, disk) in group.disks.iter().enumerate().filter(|(host, _)| synchronous.contains(HOSTS[*host])) {
        let could_serve =
            "NOT pg_is_wal_replay_paused() AND NOT current_setting('default_transaction_read_only')::bool";
        if !disk.is_frozen()
            && disk.free_bytes()? >= PROMOTION_FREE_BYTES
            && group.query_within(QUERY_TIMEOUT, host, could_serve).is_ok_and(|answer| answer == "true")
        {
            return Ok(());
        }
    }
    bail!("no synchronous standby of [{synchronous}] could take over")
}

struct Cause {
    fault: InjectedFault,
    started: Instant,
    /// The time until an alert first named it.
    alerted_after: Option<Duration>,
}

#[derive(Default)]
struct FaultStatistics {
    rounds: u32,
    longest_to_alert: Option<Duration>,
    longest_to_clear: Duration,
}

#[derive(Default)]
pub struct Witness {
    /// The faults since the group was last healthy.
    causes: Vec<Cause>,
    alerts: Vec<ObservedAlert>,
    /// Since when a route, or the service itself (`None`), has been harmed without an alert that names a cause.
    unreported_since: BTreeMap<Option<Route>, Instant>,
    statistics: BTreeMap<String, FaultStatistics>,
}

impl Witness {
    pub fn record(&mut self, fault: InjectedFault) {
        self.causes.push(Cause { fault, started: Instant::now(), alerted_after: None });
    }

    fn observe(&mut self, group: &HealingGroup) -> Result<()> {
        let (observed, service) = (Instant::now(), check_service(group));
        let has_writer = group.clients.current_writer().is_some();
        let check_route = |route| (route, group.route_clients.check(route, Instant::now() - ROUTE_SILENCE_MAX));
        let routes: Vec<_> = group.route_clients.routes().into_iter().map(check_route).collect();
        self.alerts = read_alerts(group)?;
        let mut is_reported = false;
        for cause in &mut self.causes {
            if self.alerts.iter().any(|alert| cause.fault.is_named_by(alert, group)) {
                cause.alerted_after.get_or_insert(cause.started.elapsed());
                is_reported |= cause.fault.fault.hits_server();
            }
        }
        self.judge(None, service, is_reported, observed)?;
        // No route works without a primary, and a status without a quorum has no alerts to show.
        let explains_all =
            (is_reported && !has_writer) || self.alerts.iter().any(|alert| alert.text.starts_with(NO_QUORUM));
        for (route, state) in routes {
            let is_reported = explains_all || self.alerts.iter().any(|alert| alert.explains(route));
            self.judge(Some(route), state, is_reported, observed)?;
        }
        group.routing_host.iter().try_for_each(|host| host.pgbouncer.check_file())
    }

    /// Fails if harm to a route, or to the service itself, has been unreported for too long.
    fn judge(&mut self, route: Option<Route>, state: Result<()>, is_reported: bool, observed: Instant) -> Result<()> {
        match state {
            Err(harm) if !is_reported => {
                let lasted = self.unreported_since.entry(route).or_insert(observed).elapsed();
                ensure!(
                    lasted < ALERT_DEADLINE,
                    "{harm:#}; for {lasted:.0?}, no alert named the cause: {:#?}",
                    self.alerts
                );
            }
            _ => {
                self.unreported_since.remove(&route);
            }
        }
        Ok(())
    }

    /// Observes the group until `check` succeeds.
    pub fn watch_until<T>(
        &mut self,
        group: &HealingGroup,
        limit: Duration,
        description: &str,
        mut check: impl FnMut(&Self) -> Result<T>,
    ) -> Result<T> {
        let started = Instant::now();
        loop {
            self.observe(group)?;
            match check(self) {
                Ok(value) => return Ok(value),
                Err(error) if started.elapsed() > limit => {
                    return Err(error.context(format!("timed out after {limit:?} waiting for: {description}")));
                }
                Err(_) => thread::sleep(POLL_INTERVAL),
            }
        }
    }

    /// Observes the group until this time.
    pub fn watch(&mut self, group: &HealingGroup, until: Instant) -> Result<()> {
        while Instant::now() < until {
            self.observe(group)?;
            thread::sleep(POLL_INTERVAL.min(until.saturating_duration_since(Instant::now())));
        }
        Ok(())
    }

    pub fn wait_for_alert(&mut self, group: &HealingGroup) -> Result<()> {
        self.watch_until(group, ALERT_DEADLINE, "an alert that names the cause", |witness| {
            let is_named = witness.causes.iter().all(|cause| cause.alerted_after.is_some());
            ensure!(is_named, "the alerts are {:#?}", witness.alerts);
            Ok(())
        })
    }

    /// Waits for a new commit through each route. For a route whose program is `stopped`, waits for an alert instead.
    pub fn wait_for_routes(&mut self, group: &HealingGroup, stopped: Option<Route>) -> Result<()> {
        let since = Instant::now();
        self.watch_until(group, RECOVERY_TIMEOUT, "working routes", |witness| {
            let mut running = group.route_clients.routes().into_iter().filter(|route| Some(*route) != stopped);
            running.try_for_each(|route| group.route_clients.check(route, since))?;
            if let Some(route) = stopped {
                let alerts = &witness.alerts;
                ensure!(alerts.iter().any(|alert| alert.explains(route)), "no alert names {route}: {alerts:#?}");
            }
            Ok(())
        })
    }

    /// Waits until the clients that kept their connections commit again.
    pub fn wait_for_established(&mut self, group: &HealingGroup, stopped: Option<Route>) -> Result<()> {
        let since = Instant::now();
        self.watch_until(group, RECOVERY_TIMEOUT, "established clients", |_| {
            group.route_clients.check_established(since, stopped)
        })
    }

    /// Call this once all faults have ended. Waits for the servers and routes to recover, and then for all alerts to
    /// clear.
    pub fn wait_for_recovery(&mut self, group: &HealingGroup) -> Result<()> {
        self.watch_until(group, RECOVERY_TIMEOUT, "healthy servers", |_| group.check_servers())?;
        self.wait_for_routes(group, None)?;
        self.wait_for_established(group, None)?;
        let recovered = Instant::now();
        self.watch_until(group, CLEAR_DEADLINE, "the end of all alerts", |witness| {
            let outdated: Vec<_> = witness.alerts.iter().filter(|alert| !alert.reports_logged_crash(group)).collect();
            ensure!(outdated.is_empty(), "these have outlived their cause: {outdated:#?}");
            Ok(())
        })?;
        for cause in self.causes.drain(..) {
            let statistics = self.statistics.entry(cause.fault.kind()).or_default();
            statistics.rounds += 1;
            statistics.longest_to_alert = statistics.longest_to_alert.max(cause.alerted_after);
            statistics.longest_to_clear = statistics.longest_to_clear.max(recovered.elapsed());
        }
        Ok(())
    }

    pub fn print_summary(&self) {
        println!("{:<40} {:>6} {:>17} {:>17}", "fault", "rounds", "longest to alert", "longest to clear");
        for (kind, FaultStatistics { rounds, longest_to_alert, longest_to_clear }) in &self.statistics {
            let to_alert = longest_to_alert.map_or_else(|| "healed first".to_owned(), |time| format!("{time:.1?}"));
            println!("{kind:<40} {rounds:>6} {to_alert:>17} {longest_to_clear:>17.1?}");
        }
    }
}
