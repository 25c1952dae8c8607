//! Builds the periodic queries for each host of a group: status queries (samples) and configuration drift checks. Also
//! selects the hosts for a data-loss estimate. No I/O.

use std::{collections::BTreeMap, fmt, net::IpAddr};

use baton_model::{
    action::{Action, ActionSpec, Capability, virtual_ip::CidrAddress},
    data_loss::FailoverHosts,
    database::{SampledDatabase, output_scope},
    expression::{Expression, ExpressionError, ExpressionScope, render},
    group::{ComponentProbe, Group, HostSampleDefinition},
    ids::{HostName, MemberName, SampleName},
    outcome::Fault,
    parse::format_names,
    plan::ExecutionPlan,
    replication::ReplicationRole,
    time::TimeSpan,
};
use serde_json::Value;

use crate::{GroupPlanningState, assign::resolve_probe, bind::render_expectations, scope};

/// A periodic status query for one host. All of its parameters except secrets are already resolved.
#[derive(Debug, Clone)]
pub struct HostStatusQuery {
    pub sample: SampleName,
    pub host: HostName,
    pub every: TimeSpan,
    pub action: Result<ResolvedSampleAction, Fault>,
    /// The expression that decides from the query result whether the host is primary. `None` if the sample definition
    /// has none.
    pub role: Option<Expression>,
    /// Set only if this query reads the replication status, and the host belongs to a member.
    pub replication: Option<ReplicationStatusQuery>,
}

#[derive(Debug, Clone)]
pub struct ReplicationStatusQuery {
    pub database: SampledDatabase,
    pub max_lag: Option<TimeSpan>,
    pub databases: Vec<String>,
    pub member: MemberName,
    /// Whether Baton records this member as the group's primary.
    pub of_primary: bool,
    /// The address at which clients connect to this server while it is the primary.
    pub virtual_ip: Option<IpAddr>,
}

impl HostStatusQuery {
    /// Whether the host reports that it is primary. `None` if this sample does not report the role.
    pub fn is_primary(&self, result: &Value) -> Option<Result<bool, ExpressionError>> {
        if let Some(role) = &self.role {
            return Some(holds(role, result));
        }
        self.replication.as_ref().filter(|replication| replication.database.rules().identifies_primary)?;
        self.reports_primary_role(result).map(Ok)
    }

    /// Whether the replication status in the result shows the primary role. `None` if there is no status.
    pub fn reports_primary_role(&self, result: &Value) -> Option<bool> {
        let replication = self.replication.as_ref()?;
        let role = replication.database.status(&self.host, result, None)?.role;
        Some(role == ReplicationRole::Primary || (role == ReplicationRole::Standalone && replication.of_primary))
    }

    /// Whether this query's result can tell if the host is the primary.
    pub fn identifies_primary(&self) -> bool {
        self.role.is_some()
            || self.replication.as_ref().is_some_and(|replication| replication.database.rules().identifies_primary)
    }
}

fn holds(expression: &Expression, result: &Value) -> Result<bool, ExpressionError> {
    expression.holds(&output_scope(result))
}

#[derive(Debug, Clone, PartialEq)]
pub struct ResolvedSampleAction {
    pub action: String,
    pub params: Value,
}

/// Returns one status query per host for each sample (periodic query) that the group defines. A query that cannot be
/// built is included with its error.
pub fn sample_queries(group: &Group, group_state: &GroupPlanningState) -> Vec<HostStatusQuery> {
    build_queries(group, group_state, "sample", &group.samples)
}

/// Returns the queries used to detect configuration drift between a group's hosts.
pub fn comparison_queries(group: &Group, group_state: &GroupPlanningState) -> Vec<HostStatusQuery> {
    let alike = group.alike.iter().map(|(name, comparison)| (name.clone(), comparison.sample())).collect();
    build_queries(group, group_state, "comparison", &alike)
}

fn build_queries(
    group: &Group,
    group_state: &GroupPlanningState,
    kind_label: &str,
    samples: &BTreeMap<SampleName, HostSampleDefinition>,
) -> Vec<HostStatusQuery> {
    if samples.is_empty() {
        return Vec::new();
    }
    // Build one expression scope and reuse it for all hosts.
    let mut scope = scope::group_scope(group, group_state, group.vars.clone().into_iter().collect());
    let mut queries = Vec::new();
    for (name, sample) in samples {
        // Enable numeric coercion, because a database may return numbers as text.
        let read = |text: &str| Expression::parse(text).ok().map(Expression::with_numeric_coercion);
        let role = sample.primary_expression().and_then(read);
        let database = SampledDatabase::of(sample);
        for host in group.hosts_with_role(&sample.on) {
            scope.insert("host".to_owned(), scope::host(group, host));
            let action = bind_sample(group, sample, &scope);
            let action = action.map_err(|reason| {
                let message = format!(
                    "cannot build the query for {kind_label} {name} of group {} on {host}: {reason}.",
                    group.name
                );
                Fault::new(btn::SAMPLE_NOT_BUILT, message, "Fix the group file and apply it again.")
            });
            let replication =
                database.clone().zip(group.member_of(host)).map(|(database, member)| ReplicationStatusQuery {
                    database,
                    max_lag: sample.max_lag,
                    databases: expected_databases(group, sample),
                    member: member.clone(),
                    of_primary: *member == group_state.primary,
                    virtual_ip: find_virtual_ip(group, host, &scope),
                });
            let (sample, host, every) = (name.clone(), host.clone(), sample.every);
            queries.push(HostStatusQuery { sample, host, every, action, role: role.clone(), replication });
        }
    }
    queries
}

/// Returns the host's virtual IP, unless the host's probes show that a proxy serves it.
fn find_virtual_ip(group: &Group, host: &HostName, scope: &ExpressionScope) -> Option<IpAddr> {
    let probes = |kind: &'static str| {
        let of_kind = group.components.values().filter(move |own| own.probe.get(kind).is_some());
        let on_host = of_kind.filter(move |own| group.hosts_with_role(&own.on).contains(&host));
        on_host.filter_map(move |own| resolve_probe(group, own, scope).ok())
    };
    let ComponentProbe::VirtualIp(probe) = probes("virtual_ip").next()? else { return None };
    let ip = CidrAddress::ip_of(&probe.address)?;

    let is_at_ip =
        |own: ComponentProbe| matches!(own, ComponentProbe::Tcp(tcp) if CidrAddress::ip_of(&tcp.host) == Some(ip));
    let has_proxy = probes("pgbouncer").next().is_some() || probes("tcp").any(is_at_ip);
    (!has_proxy).then_some(ip)
}

/// Resolves the action and parameters of a sample (periodic status query) for the host in `scope`.
pub(crate) fn bind_sample(
    group: &Group,
    sample: &HostSampleDefinition,
    scope: &ExpressionScope,
) -> Result<ResolvedSampleAction, HostTemplateError> {
    let (action, params) =
        sample.action_and_params().ok_or_else(|| HostTemplateError::new("no action is defined", "action"))?;
    let params = resolve(group, params, scope)?;
    let params =
        Action::normalize_params(action, params).map_err(|error| HostTemplateError::new(error.to_string(), action))?;
    Ok(ResolvedSampleAction { action: action.to_owned(), params })
}

/// The error returned when a value in a group file cannot be resolved for a specific host.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct HostTemplateError {
    message: String,
    /// The source text or key of the offending value.
    pub(crate) subject: String,
}

impl HostTemplateError {
    pub(crate) fn new(message: impl Into<String>, subject: &str) -> Self {
        Self { message: message.into(), subject: subject.to_owned() }
    }
}

impl fmt::Display for HostTemplateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<ExpressionError> for HostTemplateError {
    fn from(error: ExpressionError) -> Self {
        Self::new(error.to_string(), error.expression())
    }
}

/// Resolves all parameters except secrets for one host. Named connections are replaced by the group's definitions.
pub(crate) fn resolve(group: &Group, params: &Value, scope: &ExpressionScope) -> Result<Value, HostTemplateError> {
    let fill = |value: &Value| Ok::<Value, HostTemplateError>(render(value, scope, &Default::default())?.value);
    let mut params = fill(&render_expectations(params, scope, &Default::default())?)?;
    // Replaces a connection name with its definition, evaluated for the same host as the other parameters.
    let look_up = |slot: &mut Value| {
        let Some(name) = slot.as_str() else { return Ok(()) };
        let connection = group.connections.get(name).ok_or_else(|| {
            let known: Vec<&str> = group.connections.keys().map(String::as_str).collect();
            HostTemplateError::new(
                format!("unknown connection {name:?} (defined connections: {})", format_names(&known)),
                name,
            )
        })?;
        *slot = fill(connection)?;
        Ok::<(), HostTemplateError>(())
    };
    // A connection name can appear in two places: in the `connection` parameter of an action, or inside the `sql` query
    // of a probe.
    if let Some(slot) = params.get_mut("connection") {
        look_up(slot)?;
    }
    if let Some(slot) = params.get_mut("sql").and_then(|query| query.get_mut("connection")) {
        look_up(slot)?;
    }
    if let Some(Value::Array(replicas)) = params.get_mut("replicas") {
        replicas.iter_mut().try_for_each(look_up)?;
    }
    Ok(params)
}

/// Returns the databases in `vars.databases`, if this is the group's only sample that lists the replicated ones. Every
/// release accepts a variable, so a product's expansion needs no newer coordinators for this.
fn expected_databases(group: &Group, sample: &HostSampleDefinition) -> Vec<String> {
    let lists =
        |own: &&HostSampleDefinition| own.built_in_database().is_some_and(|database| database.rules().lists_databases);
    let is_only = lists(&sample) && group.samples.values().filter(lists).count() == 1;
    let setting = group.vars.get(&crate::expand::qualified_name("databases")).or(group.vars.get("databases"));
    let listed = setting.filter(|_| is_only).and_then(Value::as_array);
    let names = listed.into_iter().flatten().filter_map(Value::as_str);
    names.filter(|name| !name.contains("${")).map(str::to_owned).collect()
}

/// Returns the old and new primary hosts for the data-loss estimate of a plan.
pub fn data_loss_hosts_for_plan(group: &Group, plan: &ExecutionPlan) -> FailoverHosts {
    let forced_hosts = plan.losing_hosts();
    let mut failover_hosts = data_loss_hosts(group, &plan.old, plan.new.as_ref());
    // Ignore the queries of local servers that run on none of the hosts where the plan forces a promotion. A promotion
    // runs on the database server's own host, so those queries describe unrelated databases.
    let is_local = |name: &SampleName| {
        group.samples[name]
            .action_and_params()
            .is_some_and(|(action, _)| ActionSpec::of(action).has(Capability::UsesLocalServer))
    };
    failover_hosts
        .sampled_hosts
        .retain(|name, hosts| !is_local(name) || hosts.iter().any(|host| forced_hosts.contains(host)));
    // Use the hosts that run the forced promotion as the failover target, but only if Baton polls the status of at
    // least one of them. Otherwise the action may be controlling a database on another machine.
    let mut sampled_hosts = group.samples.values().flat_map(|sample| group.hosts_with_role(&sample.on));
    match sampled_hosts.any(|host| forced_hosts.contains(host)) {
        true => FailoverHosts { target: forced_hosts, ..failover_hosts },
        false => failover_hosts,
    }
}

/// Returns the hosts for a data-loss estimate if `new` took over from `old` now.
pub fn data_loss_hosts(group: &Group, old: &MemberName, new: Option<&MemberName>) -> FailoverHosts {
    let hosts_of = |member| group.members.get(member).into_iter().flat_map(|member| member.hosts.values());
    // The data-loss estimate uses only the status samples that report the WAL or transaction log position.
    let is_relevant = |sample: &HostSampleDefinition| {
        sample.built_in_database().is_some_and(|database| database.rules().estimates_loss)
    };
    let samples = group.samples.iter().filter(|(_, sample)| is_relevant(sample));
    let hosts = |sample: &HostSampleDefinition| group.hosts_with_role(&sample.on).into_iter().cloned().collect();
    FailoverHosts {
        databases: samples.clone().map(|(name, sample)| (name.clone(), expected_databases(group, sample))).collect(),
        sampled_hosts: samples.map(|(name, sample)| (name.clone(), hosts(sample))).collect(),
        old: hosts_of(old).flat_map(|hosts| hosts.0.clone()).collect(),
        target: new.into_iter().flat_map(hosts_of).flat_map(|hosts| hosts.0.clone()).collect(),
    }
}
