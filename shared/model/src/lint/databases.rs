//! Warns about queries and connections that are valid but probably unintended.
//!
//! Group files are checked too, because their probes and samples query databases.

use std::collections::BTreeMap;

use super::{ConfigFileKind, detect_file_kind};
use crate::{
    action::ActionSpec,
    action::sql::{DatabaseKind, SqlQuerySideEffect},
    diagnostic::ConfigDiagnostic,
    yaml::{self, SourcePosition, YamlEntry, YamlNode},
};

/// Checks groups and runbooks, skipping files that do not parse.
pub(super) fn lint(files: &[(String, String)]) -> Vec<ConfigDiagnostic> {
    let read = |(path, text): &(String, String)| {
        Some((path.clone(), detect_file_kind(path, text).ok()?, yaml::parse(path, text).ok()?))
    };
    let roots: Vec<(String, ConfigFileKind, YamlNode)> = files.iter().filter_map(read).collect();
    let groups = roots.iter().filter(|(_, kind, _)| *kind == ConfigFileKind::Group);
    let connections = groups.filter_map(|(_, _, root)| root.get("connections")).flat_map(YamlNode::entries);
    let kinds = connections.map(|entry| (entry.key.clone(), kind_in(&entry.node))).collect();
    let mut found = Vec::new();
    for (path, _, root) in &roots {
        let mut linter = DatabaseUsageLinter { path, kinds: &kinds, found: &mut found };
        for entry in root.entries() {
            match entry.key.as_str() {
                "connections" => entry.node.entries().iter().for_each(|item| {
                    linter.check_connection(&item.node, &format!("connection {:?}", item.key), item.at)
                }),
                // Skip these keys, because they contain only data and no queries or connections.
                "vars" | "hosts" | "members" | "inputs" => {}
                key => linter.walk(&entry.node, matches!(key, "prechecks" | "samples" | "alike" | "components")),
            }
        }
    }
    found
}

/// Returns the database kind of a connection. If the kind is a template, PostgreSQL is assumed.
fn kind_in(connection: &YamlNode) -> DatabaseKind {
    connection.get("kind").and_then(YamlNode::text).map_or(DatabaseKind::Postgres, DatabaseKind::from_name)
}

struct DatabaseUsageLinter<'a> {
    path: &'a str,
    /// The database kind of each connection that the groups define, by name.
    kinds: &'a BTreeMap<String, DatabaseKind>,
    found: &'a mut Vec<ConfigDiagnostic>,
}

impl DatabaseUsageLinter<'_> {
    fn warn(&mut self, at: SourcePosition, code: &'static str, message: String, remedy: &str) {
        self.found.push(ConfigDiagnostic::new(self.path, at, code, message, remedy));
    }

    /// Checks the queries and connections in a YAML subtree. `read_only` is true in sections where side effects are not
    /// allowed.
    fn walk(&mut self, node: &YamlNode, read_only: bool) {
        node.items().iter().for_each(|item| self.walk(item, read_only));
        for entry in node.entries() {
            match ActionSpec::of(&entry.key).query_parameter {
                // A nested query decides whether the action runs.
                Some([key, _]) => {
                    entry.node.entry(key).into_iter().for_each(|nested| self.check_query(nested, &entry.node, true))
                }
                Some(_) => self.check_query(entry, &entry.node, read_only),
                None => {}
            }
            match entry.key.as_str() {
                // `sql: { sql: … }` is a component's SQL probe.
                "sql" if entry.node.get("sql").is_some() => {
                    self.check_query(entry, &entry.node, true);
                    self.check_probe_keys(&entry.node);
                }
                "connection" => self.check_connection(&entry.node, "the action's connection", entry.at),
                "replicas" => entry
                    .node
                    .items()
                    .iter()
                    .for_each(|element| self.check_connection(element, "a replica's connection", element.at)),
                _ => {}
            }
            self.walk(&entry.node, read_only);
        }
    }

    /// Warns if the query has side effects. `of` is the YAML node that holds the query's `connection` key.
    fn check_query(&mut self, query: &YamlEntry, of: &YamlNode, read_only: bool) {
        // Skip a query that is a template. Templates are resolved only during planning, and the planner gives the same
        // warning.
        let Some(sql) = query.node.get("sql").filter(|sql| sql.text().is_some_and(|text| !text.starts_with("${")))
        else {
            return;
        };
        let impact = SqlQuerySideEffect::of(self.kind(of.get("connection")), sql.text().unwrap_or_default());
        let (SqlQuerySideEffect::Writes(construct) | SqlQuerySideEffect::NonTransactional(construct)) = &impact else {
            return;
        };
        let (message, remedy) = match (read_only, &impact) {
            (true, SqlQuerySideEffect::NonTransactional(_)) => (
                format!("{construct} is used in a read-only check, where agents reject it"),
                "remove it from the query and run it in a step",
            ),
            (true, _) => (
                format!("{construct} is used in a read-only check, where it has no effect"),
                "remove it from the query and run it in a step",
            ),
            (false, _) => (
                format!(
                    "sql.query contains {construct}, which has side effects: dry runs skip it, and Baton cannot \
                     check whether it was applied"
                ),
                "use sql.exec with unless: { sql: … }, a query that returns true once the change is applied",
            ),
        };
        self.warn(sql.at, btn::QUERY_HAS_SIDE_EFFECTS, message, remedy);
    }

    /// Warns about `wait` and `rows_max` in a SQL probe. These keys only have an effect in runbook steps.
    fn check_probe_keys(&mut self, probe: &YamlNode) {
        for (key, reason) in [("wait", "probes are repeated anyway"), ("rows_max", "a probe's rows are not registered")]
        {
            let Some(entry) = probe.entry(key) else { continue };
            let message = format!("{key:?} has no effect in a sql probe: {reason}");
            self.warn(entry.at, btn::INEFFECTIVE_SETTING, message, "remove it");
        }
    }

    fn kind(&self, connection: Option<&YamlNode>) -> DatabaseKind {
        let named = connection.and_then(YamlNode::text);
        match (named.and_then(|name| self.kinds.get(name)), connection) {
            (Some(kind), _) => *kind,
            (None, Some(definition)) if named.is_none() => kind_in(definition),
            // The connection's definition was not found. If all defined connections are to SQL Server, assume that this
            // one is too.
            _ if !self.kinds.is_empty() && self.kinds.values().all(|kind| *kind == DatabaseKind::Sqlserver) => {
                DatabaseKind::Sqlserver
            }
            _ => DatabaseKind::Postgres,
        }
    }

    fn check_connection(&mut self, definition: &YamlNode, label: &str, at: SourcePosition) {
        if definition.entries().is_empty() {
            return;
        }
        let kind = kind_in(definition);
        let tls = definition.get("tls").and_then(YamlNode::text);
        let ca_file = definition.entry("ca_file");
        let certificate = match kind {
            DatabaseKind::Postgres => "set tls: verify and ca_file",
            DatabaseKind::Sqlserver => "set tls: verify",
        };
        match (tls, ca_file) {
            (None, None) | (Some("off"), _)
                if definition.get("password").is_some() && !is_local(definition.get("host")) =>
            {
                let read = match kind {
                    DatabaseKind::Postgres => {
                        "the server is not verified, and receives the password in clear text if it requests that"
                    }
                    DatabaseKind::Sqlserver => {
                        "all traffic except the login is unencrypted, as is the login on servers older than Windows Server 2016"
                    }
                };
                let message = format!("{label} has a password and no tls: {read}");
                self.warn(at, btn::UNENCRYPTED_CONNECTION, message, certificate);
            }
            _ => {}
        }
        if let Some(named) = definition.entry("server_name").filter(|_| kind == DatabaseKind::Sqlserver)
            && named.node.text().is_some_and(|name| name.contains('\\'))
            && definition.get("port").is_none()
            && definition.get("instance_name").is_none()
        {
            let message = format!(
                "{label} connects to a named instance on port 1433, but named instances usually listen on another port"
            );
            self.warn(
                named.at,
                btn::NAMED_INSTANCE_WITHOUT_PORT,
                message,
                "set \"instance_name\" to ask SQL Server Browser, or set \"port\" to a static port",
            );
        }
        for entry in definition.entries() {
            let reason = match (entry.key.as_str(), kind, tls) {
                ("server_name" | "certificate_name", DatabaseKind::Postgres, _) => "it applies only to SQL Server",
                // The expression may be null, as when a product's optional setting is not set.
                ("ca_file", ..) if entry.node.text().is_some_and(|text| text.starts_with("${")) => continue,
                ("ca_file" | "certificate_name", _, Some("off")) => "the connection has tls: off",
                ("ca_file" | "certificate_name", _, Some("trust")) => "tls: trust accepts any certificate",
                _ => continue,
            };
            let message = format!("{:?} has no effect in {label}: {reason}", entry.key);
            self.warn(entry.at, btn::INEFFECTIVE_SETTING, message, "remove it, or correct the conflicting setting");
        }
    }
}

/// Whether the connection stays on the local machine.
fn is_local(host: Option<&YamlNode>) -> bool {
    let host = host.and_then(YamlNode::text).unwrap_or_default();
    host.starts_with('/')
        || host.starts_with("127.")
        || ["localhost", "::1", "${host.address}", "${host.name}"].contains(&host)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnostic::sort_and_limit;

    fn lint_output(files: &[(&str, &str)]) -> String {
        let files: Vec<(String, String)> =
            files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect();
        let line = |item: &ConfigDiagnostic| format!("{}:{} {} {}\n", item.file, item.line, item.code, item.message);
        sort_and_limit(lint(&files)).iter().map(line).collect()
    }

    #[test]
    fn query_with_side_effects_produces_warning() {
        let group = "group: shop\nconnections:\n  db: { host: localhost, database: shop, user: baton }\n  ms: { kind: sqlserver, host: localhost, database: master, user: baton }\n\
                     components:\n  db: { on: database, probe: { sql: { connection: db, sql: \"insert into beats values (1)\" } } }\n\
                     samples:\n  jobs: { on: database, action: { sql.query: { connection: ms, sql: \"EXEC msdb..sp_start_job 'x'\" } } }\n\
                     vars: { sql.query: { sql: drop table t } }\n";
        let runbook = "runbook: promote\nprechecks:\n  - { on: old.database, sql.query: { connection: db, sql: select pg_switch_wal() } }\nsteps:\n\
                       \x20 - { on: new.database, sql.query: { connection: db, sql: select pg_promote() } }\n\
                       \x20 - together:\n      - { on: new.database, sql.query: { connection: ms, sql: select backup from jobs } }\n\
                       \x20 - on: new.database\n    sql.exec:\n      connection: db\n      statements: [{ sql: select pg_promote() }]\n      unless: { sql: select not pg_is_in_recovery() }\n\
                       \x20 - { on: new.database, sql.query: { connection: db, sql: \"${vars.question}\" } }\n";
        assert_eq!(
            lint_output(&[("shop.yaml", group), ("promote.yaml", runbook)]),
            "promote.yaml:3 BTN-0726 pg_switch_wal() is used in a read-only check, where agents reject it\n\
             promote.yaml:5 BTN-0726 sql.query contains pg_promote(), which has side effects: dry runs skip it, and Baton cannot check whether it was applied\n\
             promote.yaml:7 BTN-0726 sql.query contains BACKUP, which has side effects: dry runs skip it, and Baton cannot check whether it was applied\n\
             shop.yaml:6 BTN-0726 INSERT is used in a read-only check, where it has no effect\n\
             shop.yaml:8 BTN-0726 sp_start_job is used in a read-only check, where agents reject it\n"
        );
        // Without the group file, the linter cannot tell SQL Server from PostgreSQL. It does not warn about `BACKUP`,
        // which could then be a column name.
        let alone = lint_output(&[("promote.yaml", runbook)]);
        assert!(!alone.contains("BACKUP") && alone.contains("pg_promote()"), "{alone}");
    }

    #[test]
    fn warns_about_query_options_that_sql_probes_ignore() {
        let query = "connection: db, sql: select 1 as n, expect: \"rows[0].n == 1\"";
        let lint_probe = |more: &str| {
            let probe = format!("probe: {{ sql: {{ {query}{more} }} }}");
            let group = format!("group: shop\ncomponents:\n  db: {{ on: database, {probe} }}\n");
            lint_output(&[("shop.yaml", group.as_str())])
        };
        assert_eq!(lint_probe(""), "");
        assert!(lint_probe(", wait: true").starts_with("shop.yaml:3 BTN-0728 \"wait\" has no effect in a sql probe"));
        assert!(
            lint_probe(", rows_max: 1").starts_with("shop.yaml:3 BTN-0728 \"rows_max\" has no effect in a sql probe")
        );
        let step = format!("runbook: r\nsteps:\n  - {{ on: db, sql.query: {{ {query}, wait: true, rows_max: 1 }} }}\n");
        assert_eq!(lint_output(&[("r.yaml", step.as_str())]), "");
    }

    #[test]
    fn unencrypted_connections_and_ineffective_settings_produce_warnings() {
        for (connection, expected) in [
            ("host: db1, user: a", ""),
            ("host: db1, password: x, tls: verify, ca_file: /ca.pem", ""),
            ("host: db1, password: x, tls: \"${vars.tls}\"", ""),
            ("host: \"${host.address}\", password: x", ""),
            ("host: /run/postgresql, password: x", ""),
            ("kind: sqlserver, host: db1, password: x, tls: verify, certificate_name: db, server_name: DB1", ""),
            ("kind: sqlserver, host: db1, tls: trust, ca_file: \"${vars.ca_file}\"", ""),
            ("host: db1, password: x", "BTN-0727"),
            ("host: db1, password: x, tls: off", "BTN-0727"),
            ("kind: sqlserver, host: db1, password: x", "BTN-0727"),
            ("host: db1, password: x, ca_file: /ca.pem", ""),
            ("host: db1, tls: off, ca_file: /ca.pem", "BTN-0728"),
            ("host: db1, server_name: DB1", "BTN-0728"),
            ("kind: sqlserver, host: db1, server_name: DB1\\LYNC", "BTN-0618"),
            ("kind: sqlserver, host: db1, port: 1533, server_name: DB1\\LYNC", ""),
            ("kind: sqlserver, host: db1, instance_name: LYNC, server_name: DB1\\LYNC", ""),
            ("host: db1, tls: verify, ca_file: /ca.pem, certificate_name: db", "BTN-0728"),
            ("kind: sqlserver, host: db1, tls: trust, ca_file: /ca.pem", "BTN-0728"),
        ] {
            let group = format!("group: shop\nconnections:\n  db: {{ {connection} }}\n");
            let output = lint_output(&[("shop.yaml", group.as_str())]);
            let codes: Vec<&str> = output.lines().filter_map(|line| line.split(' ').nth(1)).collect();
            assert_eq!(codes.join(" "), expected, "{connection}: {output}");
            let inline = format!(
                "runbook: look\nsteps:\n  - {{ on: app, sql.query: {{ sql: select 1, connection: {{ {connection} }} }} }}\n"
            );
            let files = [("look.yaml".to_owned(), inline)];
            assert_eq!(lint(&files).len(), codes.len(), "{connection}");
        }
    }
}
