//! The questions of a group's samples and comparisons, with the hosts that they are put to, and the
//! two sides of a data-loss bill. Pure, as all plans are.

use std::{collections::BTreeMap, fmt};

use baton_model::{
    action::Action,
    bill::Parties,
    expression::{Expression, ExpressionError, Scope, render},
    group::{Group, Sample},
    ids::{HostName, MemberName, SampleName},
    outcome::Fault,
    plan::Plan,
    replication::{ReplicationRole, ReplicationSource, output_scope},
    time::Span,
};
use serde_json::Value;

use crate::{Situation, bind::with_expectation, scope};

/// The actions from whose answers a bill is made.
const BILLED: [&str; 2] = ["mssql.ag.sample", OF_POSTGRESQL];
const OF_POSTGRESQL: &str = "pg.state";

/// One question to one host. Every value is filled in, except for secrets.
#[derive(Debug, Clone, PartialEq)]
pub struct Question {
    pub sample: SampleName,
    pub host: HostName,
    pub every: Span,
    pub asked: Result<Asked, Fault>,
    /// Tells from an answer whether the host has the primary role. `None` if the answers do not say.
    pub role: Option<Expression>,
    /// Tells from an answer whether the host follows the primary. `None` if the answers do not say.
    pub follows: Option<Expression>,
    /// Set for a replication sample on a member's host.
    pub replication: Option<ReplicationQuestion>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct ReplicationQuestion {
    pub source: ReplicationSource,
    pub max_lag: Option<Span>,
    pub member: MemberName,
    /// The member is the group's recorded primary.
    pub of_primary: bool,
}

impl Question {
    /// Whether the host says that it is primary. `None` if this sample does not tell.
    pub fn is_primary(&self, answer: &Value) -> Option<Result<bool, ExpressionError>> {
        if let Some(role) = &self.role {
            return Some(holds(role, answer));
        }
        self.replication.as_ref().filter(|replication| replication.source.identifies_primary())?;
        self.reports_primary_role(answer).map(Ok)
    }

    /// Whether the replication status in this answer has the primary role. `None` without a status.
    pub fn reports_primary_role(&self, answer: &Value) -> Option<bool> {
        let replication = self.replication.as_ref()?;
        let role = replication.source.read(&self.host, answer, None)?.role;
        Some(role == ReplicationRole::Primary || (role == ReplicationRole::Standalone && replication.of_primary))
    }

    /// Whether answers show which host is primary.
    pub fn identifies_primary(&self) -> bool {
        self.role.is_some()
            || self.replication.as_ref().is_some_and(|replication| replication.source.identifies_primary())
    }

    /// Whether the host says that it follows the primary. A host that cannot tell is no good standby.
    pub fn is_following(&self, answer: &Value) -> Option<bool> {
        Some(holds(self.follows.as_ref()?, answer).unwrap_or(false))
    }
}

fn holds(expression: &Expression, answer: &Value) -> Result<bool, ExpressionError> {
    expression.holds(&output_scope(answer))
}

#[derive(Debug, Clone, PartialEq)]
pub struct Asked {
    pub action: String,
    pub params: Value,
}

/// Every question of a group's samples. One that cannot be put is included, with the reason.
pub fn questions(group: &Group, situation: &Situation) -> Vec<Question> {
    of_hosts(group, situation, "sample", &group.samples)
}

/// The questions by which a group's hosts are compared, in the same form.
pub fn comparisons(group: &Group, situation: &Situation) -> Vec<Question> {
    let alike = group.alike.iter().map(|(name, likeness)| (name.clone(), likeness.sample())).collect();
    of_hosts(group, situation, "comparison", &alike)
}

fn of_hosts(group: &Group, situation: &Situation, word: &str, samples: &BTreeMap<SampleName, Sample>) -> Vec<Question> {
    if samples.is_empty() {
        return Vec::new();
    }
    // One scope for all hosts, as for assignments.
    let mut scope = scope::of_group(group, situation, group.vars.clone().into_iter().collect());
    let mut questions = Vec::new();
    for (name, sample) in samples {
        // A database may return numbers as text.
        let read = |text: &str| Expression::parse(text).ok().map(Expression::reading_numbers);
        let (role, follows) = (sample.role().and_then(read), sample.follows().and_then(read));
        let source = ReplicationSource::of(sample);
        for host in group.hosts_with_role(&sample.on) {
            scope.insert("host".to_owned(), scope::host(group, host));
            let asked = ask(group, sample, &scope);
            let asked = asked.map_err(|why| {
                let message = format!("{word} {name} of group {} cannot be asked of {host}: {why}.", group.name);
                Fault::new("BTN-0174", message, "Mend the group file and apply it again.")
            });
            let replication = source.clone().zip(group.member_of(host)).map(|(source, member)| ReplicationQuestion {
                source,
                max_lag: sample.max_lag,
                member: member.clone(),
                of_primary: *member == situation.primary,
            });
            let (sample, host, every) = (name.clone(), host.clone(), sample.every);
            questions.push(Question {
                sample,
                host,
                every,
                asked,
                role: role.clone(),
                follows: follows.clone(),
                replication,
            });
        }
    }
    questions
}

/// The question for the host in `scope`.
pub(crate) fn ask(group: &Group, sample: &Sample, scope: &Scope) -> Result<Asked, Unresolved> {
    let (action, params) = sample.question().ok_or_else(|| Unresolved::of("it has no action", "action"))?;
    let params = resolve(group, params, scope)?;
    let params = Action::settle(action, params).map_err(|error| Unresolved::of(error.to_string(), action))?;
    Ok(Asked { action: action.to_owned(), params })
}

/// Why something in a group's file has no value on a host.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Unresolved {
    what: String,
    /// The part as it is written, or one of its keys.
    pub(crate) about: String,
}

impl Unresolved {
    pub(crate) fn of(what: impl Into<String>, about: &str) -> Self {
        Self { what: what.into(), about: about.to_owned() }
    }
}

impl fmt::Display for Unresolved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)
    }
}

impl From<ExpressionError> for Unresolved {
    fn from(error: ExpressionError) -> Self {
        Self::of(error.to_string(), error.expression())
    }
}

/// Fills in every value of the parameters for one host, except for secrets. A named connection is
/// replaced by the group's definition.
pub(crate) fn resolve(group: &Group, params: &Value, scope: &Scope) -> Result<Value, Unresolved> {
    let fill = |value: &Value| Ok::<Value, Unresolved>(render(value, scope, &Default::default())?.value);
    let mut params = fill(&with_expectation(params, scope, &Default::default())?)?;
    // The definition of the connection is filled in for the same host.
    let look_up = |slot: &mut Value| {
        let Some(name) = slot.as_str() else { return Ok(()) };
        let connection = group.connections.get(name).ok_or_else(|| {
            let known: Vec<&str> = group.connections.keys().map(String::as_str).collect();
            Unresolved::of(format!("there is no connection {name:?} (there is: {})", known.join(", ")), name)
        })?;
        *slot = fill(connection)?;
        Ok::<(), Unresolved>(())
    };
    // A connection stands in the parameters of an action, or one level lower in the query of a probe.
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

/// The two sides of a plan that can lose data: who would lose it, and who takes over.
pub fn parties(group: &Group, plan: &Plan) -> Parties {
    let losing = plan.losing_hosts();
    let mut parties = sides(group, &plan.old, plan.new.as_ref());
    // PostgreSQL is forced on its own host. Elsewhere it only stands beside the database that loses.
    let is_postgresql =
        |name: &SampleName| group.samples[name].question().is_some_and(|(action, _)| action == OF_POSTGRESQL);
    parties.asked.retain(|name, hosts| !is_postgresql(name) || hosts.iter().any(|host| losing.contains(host)));
    // If a sample asks any of the hosts on which the action is forced, these are the target. The
    // action may run on an agent for another machine.
    let mut asked = group.samples.values().flat_map(|sample| group.hosts_with_role(&sample.on));
    match asked.any(|host| losing.contains(host)) {
        true => Parties { target: losing, ..parties },
        false => parties,
    }
}

/// The two sides if `new` took over from `old` now.
pub fn sides(group: &Group, old: &MemberName, new: Option<&MemberName>) -> Parties {
    let hosts_of = |member| group.members.get(member).into_iter().flat_map(|member| member.hosts.values());
    // Only samples of a database's log matter for the bill. A group may have others.
    let told = |sample: &Sample| sample.question().is_some_and(|(action, _)| BILLED.contains(&action));
    let asked = group.samples.iter().filter(|(_, sample)| told(sample));
    let hosts = |sample: &Sample| group.hosts_with_role(&sample.on).into_iter().cloned().collect();
    Parties {
        asked: asked.map(|(name, sample)| (name.clone(), hosts(sample))).collect(),
        old: hosts_of(old).flat_map(|hosts| hosts.0.clone()).collect(),
        target: new.into_iter().flat_map(hosts_of).flat_map(|hosts| hosts.0.clone()).collect(),
    }
}
