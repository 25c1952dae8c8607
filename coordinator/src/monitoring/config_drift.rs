//! Detects configuration drift: sends the same query to hosts that should match, and reports how the standbys differ
//! from the primary.
//!
//! Like component health, the responses are kept in the leader's memory and not in the Raft log. A new leader polls
//! again immediately. An unreachable host keeps its last response.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use baton_log::RaftLog;
use baton_model::{
    group::{ConfigDriftCheckDefinition, DriftReportingMode, Group},
    ids::{GroupName, HostName, MemberName, SampleName},
    outcome::Fault,
    time::Moment,
};
use baton_planner::sample::{HostStatusQuery, comparison_queries};
use baton_platform::supervisor::spawn_child;
use baton_status::{
    config_drift::{ConfigDrift, HostSettingsMap, parse_settings},
    view::ConfigDriftView,
};
use serde_json::Value;
use tokio::{sync::Semaphore, time::Instant};

use super::query_cache::HostQueryCache;
use crate::{
    agents::sessions::AgentSessionRegistry,
    leader_task::{LeaderTask, LeaderTaskActivation},
    proposer::RaftProposer,
    state::replica::StateReplica,
};

/// Interval between checks for queries that are due.
const TICK_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for one configuration drift query. It is long because a query may cover a thousand files.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum retry delay for a host that did not respond, even if its polling interval is longer.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// Maximum number of concurrent drift queries. It is kept low because no caller waits for the responses.
const MAX_CONCURRENT_QUERIES: usize = 8;
/// Size limit of one response as JSON. One response is stored per host.
const MAX_RESPONSE_BYTES: usize = 256 << 10;

type ConfigDriftQueryKey = (GroupName, SampleName, HostName);

/// Polls hosts and reports configuration drift. Clones share state.
#[derive(Clone)]
pub struct ConfigDriftChecker {
    proposer: RaftProposer,
    sessions: AgentSessionRegistry,
    queries: HostQueryCache,
    term_state: Arc<Mutex<ConfigDriftPolls>>,
    permits: Arc<Semaphore>,
}

/// The state of all configuration drift queries. It is discarded when the leader term ends.
type ConfigDriftPolls = BTreeMap<ConfigDriftQueryKey, ConfigDriftPollState>;

#[derive(Default)]
struct ConfigDriftPollState {
    next: Option<Instant>,
    busy: bool,
    settings: Option<ReportedHostSettings>,
}

#[derive(Clone)]
struct ReportedHostSettings {
    /// The host's settings, or why they cannot be compared.
    values: Result<Arc<HostSettingsMap>, String>,
    /// When this leader first saw these values.
    since: Moment,
}

/// Parses a host's response into its settings. Returns `None` if the host was unreachable.
fn parse_response(response: Result<Value, Fault>) -> Option<Result<HostSettingsMap, String>> {
    match response {
        Ok(data) if data.to_string().len() > MAX_RESPONSE_BYTES => {
            Some(Err(format!("the response exceeds {MAX_RESPONSE_BYTES} bytes: narrow the query")))
        }
        Ok(data) => Some(parse_settings(&data)),
        // Unreachable hosts are reported elsewhere.
        Err(fault) if fault.is_no_response() => None,
        Err(fault) => Some(Err(fault.to_string())),
    }
}

impl LeaderTask for ConfigDriftChecker {
    const NAME: &'static str = "configuration drift";
    const INTERVAL: Duration = TICK_INTERVAL;
    type TermState = ();

    async fn tick(&mut self, _: LeaderTaskActivation, _: &mut ()) -> Duration {
        for (key, query) in self.take_due_queries() {
            let checker = self.clone();
            spawn_child(async move { checker.poll_host(key, &query).await });
        }
        Self::INTERVAL
    }

    fn reset(&mut self, _: Option<u64>) {
        self.lock().clear();
        self.queries.clear();
    }
}

impl ConfigDriftChecker {
    pub fn new(log: RaftLog<StateReplica>, proposer: RaftProposer, sessions: AgentSessionRegistry) -> Self {
        let (query_cache, permits) =
            (HostQueryCache::new(log, comparison_queries), Arc::new(Semaphore::new(MAX_CONCURRENT_QUERIES)));
        Self { proposer, sessions, queries: query_cache, term_state: Arc::default(), permits }
    }

    fn lock(&self) -> MutexGuard<'_, ConfigDriftPolls> {
        self.term_state.lock().expect("the term state lock is not poisoned")
    }

    /// Returns the queries that are due and marks them as in flight.
    fn take_due_queries(&self) -> Vec<(ConfigDriftQueryKey, HostStatusQuery)> {
        let groups = self.queries.get(None);
        let now = Instant::now();
        let mut polls = self.lock();
        let all = groups.iter().flat_map(|(group, queries)| queries.iter().map(move |query| (group, query)));
        let all: Vec<(ConfigDriftQueryKey, &HostStatusQuery)> =
            all.map(|(group, query)| ((group.clone(), query.sample.clone(), query.host.clone()), query)).collect();
        let configured: BTreeSet<&ConfigDriftQueryKey> = all.iter().map(|(key, _)| key).collect();
        polls.retain(|key, _| configured.contains(key));
        let mut due = Vec::new();
        for (key, query) in &all {
            let poll = polls.entry(key.clone()).or_default();
            if poll.busy || poll.next.is_some_and(|next| now < next) {
                continue;
            }
            poll.busy = true;
            poll.next = Some(now + query.every.to_std());
            due.push((key.clone(), (*query).clone()));
        }
        due
    }

    async fn poll_host(&self, key: ConfigDriftQueryKey, query: &HostStatusQuery) {
        let response = match (&query.action, self.permits.acquire().await) {
            (Ok(poll), Ok(_permit)) => self.sessions.sample(&key.2, &poll.action, &poll.params, QUERY_TIMEOUT).await,
            (Err(fault), _) => Err(fault.clone()),
            (Ok(_), Err(_)) => return,
        };
        let (found, now) = (parse_response(response), self.proposer.now());
        let mut polls = self.lock();
        // The query may have been removed in the meantime.
        let Some(poll) = polls.get_mut(&key) else { return };
        poll.busy = false;
        let Some(found) = found.map(|found| found.map(Arc::new)) else {
            poll.next = Some(Instant::now() + RETRY_DELAY.min(query.every.to_std()));
            return;
        };
        if poll.settings.as_ref().is_none_or(|response| response.values != found) {
            poll.settings = Some(ReportedHostSettings { values: found, since: now });
        }
    }

    /// Returns how the configuration of each host in a group differs from that of the primary's corresponding host.
    pub fn differences(&self, group: &Group, primary: &MemberName) -> Vec<ConfigDriftView> {
        let mut views = Vec::new();
        for (name, comparison) in &group.alike {
            let responses: BTreeMap<HostName, ReportedHostSettings> = {
                let polls = self.lock();
                let response = |host: &HostName| {
                    let poll = polls.get(&(group.name.clone(), name.clone(), host.clone()))?;
                    Some((host.clone(), poll.settings.clone()?))
                };
                group.hosts_with_role(&comparison.on).into_iter().filter_map(response).collect()
            };
            views.extend(compare_hosts(group, primary, name, comparison, &responses));
        }
        views
    }
}

/// Returns the host that the other hosts' configuration is compared with. This is the primary member's first host that
/// has the role `comparison.on`. If the primary has no such host, the group's first host with that role is used.
fn reference_host<'a>(
    group: &'a Group,
    primary: &MemberName,
    comparison: &ConfigDriftCheckDefinition,
) -> Option<&'a HostName> {
    group.hosts_of(primary, &comparison.on).first().or_else(|| group.hosts_with_role(&comparison.on).into_iter().next())
}

fn compare_hosts(
    group: &Group,
    primary: &MemberName,
    name: &SampleName,
    comparison: &ConfigDriftCheckDefinition,
    responses: &BTreeMap<HostName, ReportedHostSettings>,
) -> Vec<ConfigDriftView> {
    let Some(reference_name) = reference_host(group, primary, comparison) else { return Vec::new() };
    let view = |host: &HostName, since: Moment| ConfigDriftView {
        name: name.clone(),
        host: host.clone(),
        with: reference_name.clone(),
        since,
        differences: ConfigDrift::default(),
        unknown: String::new(),
        only_told: comparison.only == Some(DriftReportingMode::Tell),
    };
    let unknown = |host: &HostName, response: &ReportedHostSettings| {
        let reason = response.values.as_ref().err()?;
        Some(ConfigDriftView { unknown: reason.clone(), ..view(host, response.since) })
    };
    let reference = responses.get(reference_name);
    let differs = |(host, response): (&HostName, &ReportedHostSettings)| {
        if let Some(unknown) = unknown(host, response) {
            return Some(unknown);
        }
        let reference = reference.filter(|_| host != reference_name)?;
        let (Ok(values), Ok(reference_values)) = (&response.values, &reference.values) else { return None };
        let differences = ConfigDrift::between(values, reference_values, &comparison.ignore);
        let since = response.since.max(reference.since);
        (!differences.is_empty()).then(|| ConfigDriftView { differences, ..view(host, since) })
    };
    responses.iter().filter_map(differs).collect()
}

#[cfg(test)]
mod tests {
    use baton_model::parse::parse_group;
    use serde_json::json;

    use super::*;
    use crate::fixtures::UNFENCED;

    fn settings(found: Value, since: u64) -> ReportedHostSettings {
        let found = parse_response(Ok(found)).expect("the host responded");
        ReportedHostSettings { values: found.map(Arc::new), since: Moment(since) }
    }

    #[test]
    fn configuration_drift_is_measured_against_current_primary() {
        let comparison_yaml = "alike: { logins: { on: database, ignore: [\"NT *\"], only: tell, \
                     action: { sql.query: { connection: \"${host.name}\", sql: select 1 } } } }\n";
        let connection = |name: &str| format!("{name}: {{ host: h, database: d, user: u }}");
        let file =
            format!("{UNFENCED}connections: {{ {}, {} }}\n{comparison_yaml}", connection("db1"), connection("db2"));
        let group = parse_group("shop.yaml", &file).unwrap_or_else(|faults| panic!("{faults:#?}"));
        let (name, comparison) = group.alike.first_key_value().expect("a comparison");
        let rows = |names: &[&str]| {
            let rows: Vec<Value> = names.iter().map(|name| json!({ "name": name })).collect();
            json!({ "rows": rows, "left_out": 0 })
        };
        let hosts: [HostName; 2] = ["db1", "db2"].map(|host| host.parse().expect("a name"));
        let responses: BTreeMap<HostName, ReportedHostSettings> =
            hosts.into_iter().zip([settings(rows(&["app", "NT x"]), 5), settings(rows(&["app", "old"]), 7)]).collect();
        let drift_for = |primary: &str, responses: &BTreeMap<HostName, ReportedHostSettings>| {
            let found = compare_hosts(&group, &primary.parse().expect("a name"), name, comparison, responses);
            let [view] = &found[..] else { panic!("{found:#?}") };
            assert!(view.only_told);
            (view.host.to_string(), view.with.to_string(), view.since, view.differences.clone(), view.unknown.clone())
        };
        let differences = |missing: &[&str], more: &[&str]| ConfigDrift {
            missing: missing.iter().map(|name| (*name).to_owned()).collect(),
            more: more.iter().map(|name| (*name).to_owned()).collect(),
            ..ConfigDrift::default()
        };
        let of = |host: &str, reference_host: &str, found| {
            (host.to_owned(), reference_host.to_owned(), Moment(7), found, String::new())
        };
        assert_eq!(drift_for("a", &responses), of("db2", "db1", differences(&[], &["old"])));
        assert_eq!(drift_for("b", &responses), of("db1", "db2", differences(&["old"], &[])));

        let mut broken = responses;
        broken
            .insert("db1".parse().expect("a name"), settings(json!({ "rows": [{ "login": "x" }], "left_out": 0 }), 9));
        let (host, _, since, _, unknown) = drift_for("a", &broken);
        assert!(host == "db1" && since == Moment(9) && unknown.contains("no column"), "{unknown}");
    }

    #[test]
    fn config_drift_check_records_all_errors_except_host_unreachable() {
        let refused = |code: &str| parse_response(Err(Fault::new(code, "no", "")));
        assert_eq!((refused("BTN-0140"), refused("BTN-0141")), (None, None));
        assert!(matches!(refused("BTN-0404"), Some(Err(reason)) if reason.contains("BTN-0404")));
        let long = parse_response(Ok(json!({ "files": { "/a": "x".repeat(MAX_RESPONSE_BYTES) } })));
        assert!(matches!(long, Some(Err(reason)) if reason.contains("narrow the query")));
    }
}
