//! Extracts one host's roles, services and databases from a group file, for rendering the parameters of self-test
//! checks.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    action::{Action, sql::DatabaseKind},
    expression::{Expression, ExpressionError, ExpressionScope, render},
    group::Group,
    ids::{HostName, HostRole},
    outcome::Fault,
};
use serde_json::{Value, json};

use super::checklist::{SelfTestCheck, SelfTestChecklist};

pub struct SelfTestHostContext {
    roles: BTreeSet<String>,
    /// The variables that expressions can use: `group`, `host`, `vars`, `services`, `sqlservers` and `postgres`.
    /// `services` is a list of service names. `sqlservers` and `postgres` are lists of database connection names.
    scope: ExpressionScope,
    connections: BTreeMap<String, Result<Value, ExpressionError>>,
}

impl SelfTestHostContext {
    /// `host` must be one of the group's hosts.
    pub fn new(group: &Group, host: &HostName, checklist: &SelfTestChecklist) -> Self {
        let has = |role: &&HostRole| group.hosts_with_role(role).contains(&host);
        let roles: BTreeSet<String> = group.all_roles().into_iter().filter(has).map(ToString::to_string).collect();
        let own = &group.hosts[host];
        let member = group.member_of(host);
        let host_value = json!({
            "name": host, "address": own.address, "site": own.site, "member": member, "vars": own.vars,
        });
        let mut scope = ExpressionScope::from([
            ("group".to_owned(), json!({ "name": group.name, "primary": group.primary })),
            ("host".to_owned(), host_value),
            ("vars".to_owned(), json!(group.vars)),
        ]);
        let filled = |connection: &Value| render(connection, &scope, &BTreeSet::new()).map(|rendered| rendered.value);
        let connections: BTreeMap<String, Result<Value, ExpressionError>> =
            group.connections.iter().map(|(name, connection)| (name.clone(), filled(connection))).collect();
        let queries_databases = checklist.databases.iter().any(|role| roles.contains(role));
        // The applications' logins need none of Baton's permissions, and repeating a wrong password could lock them.
        let mut logins = BTreeSet::new();
        collect_strings(group.vars.get("login_connections"), &mut logins);
        let of_kind = |kind: DatabaseKind| -> Value {
            let is_of = |name: &&String| {
                DatabaseKind::from_name(group.connections[*name]["kind"].as_str().unwrap_or_default()) == kind
            };
            let names = group.connections.keys().filter(|name| queries_databases && !logins.contains(*name));
            names.filter(is_of).map(String::as_str).collect()
        };
        let lists = [("sqlservers", of_kind(DatabaseKind::Sqlserver)), ("postgres", of_kind(DatabaseKind::Postgres))];
        let mut services = BTreeSet::new();
        let named = checklist.services.iter().filter(|(role, _)| roles.contains(*role)).flat_map(|(_, names)| names);
        for name in named {
            match name.strip_prefix("vars.") {
                Some(path) => {
                    collect_strings(scope["vars"].pointer(&format!("/{}", path.replace('.', "/"))), &mut services)
                }
                None => {
                    services.insert(name.clone());
                }
            }
        }
        scope.extend(lists.map(|(name, list)| (name.to_owned(), list)));
        scope.insert("services".to_owned(), json!(services));
        Self { roles, scope, connections }
    }

    /// Whether the check applies to this host.
    pub fn is_applicable(&self, check: &SelfTestCheck) -> bool {
        check.on.is_empty() || check.on.iter().any(|role| self.roles.contains(role))
    }

    /// Returns one variable scope per run of the check: a single one, or one per list item.
    pub fn item_scopes(&self, check: &SelfTestCheck) -> Result<Vec<ExpressionScope>, ExpressionError> {
        let Some(items) = &check.items else { return Ok(vec![self.scope.clone()]) };
        let items: Vec<Value> = match Expression::parse(items)?.evaluate(&self.scope)? {
            Value::Array(items) => items,
            Value::Object(fields) => fields.values().cloned().collect(),
            one => vec![one],
        };
        let with = |item: Value| {
            let mut scope = self.scope.clone();
            scope.insert("item".to_owned(), item);
            scope
        };
        Ok(items.into_iter().map(with).collect())
    }

    /// Renders the check's parameters. Database connection names are left unresolved.
    pub fn params(&self, params: &Value, scope: &ExpressionScope) -> Result<Value, ExpressionError> {
        render(params, scope, &BTreeSet::new()).map(|rendered| rendered.value)
    }

    /// Builds the action, replacing each database connection name in `params` with the connection's settings.
    pub fn action(&self, name: &str, mut params: Value) -> Result<Action, Fault> {
        let invalid = |message: String| {
            Fault::new(btn::SELF_TEST_CHECK_FAILED, message, "Correct the group's file, or install a newer agent.")
        };
        let resolve = |slot: &mut Value| {
            let Some(name) = slot.as_str() else { return Ok(()) };
            let found = self.connections.get(name).ok_or_else(|| format!("the group has no connection {name:?}"))?;
            *slot = found.clone().map_err(|error| format!("connection {name}: {error}"))?;
            Ok::<(), String>(())
        };
        params.get_mut("connection").into_iter().try_for_each(resolve).map_err(invalid)?;
        let replicas = params.get_mut("replicas").and_then(Value::as_array_mut);
        replicas.into_iter().flatten().try_for_each(resolve).map_err(invalid)?;
        Action::parse(name, &params).map_err(|error| invalid(error.to_string()))
    }
}

/// Collects all strings in the value, recursively.
fn collect_strings(value: Option<&Value>, found: &mut BTreeSet<String>) {
    match value {
        Some(Value::String(text)) => {
            found.insert(text.clone());
        }
        Some(Value::Array(items)) => items.iter().for_each(|item| collect_strings(Some(item), found)),
        Some(Value::Object(fields)) => fields.values().for_each(|field| collect_strings(Some(field), found)),
        _ => {}
    }
}
