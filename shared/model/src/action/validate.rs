//! Detects action parameters that are well-typed but invalid on every host.
//!
//! These checks apply to new files but not to stored runbooks, so that an already applied runbook remains usable.
//! Agents reject the same parameters.

use serde_json::json;

use super::{
    Action, ActionParams,
    pg::PgServer,
    process::ProcessSelector,
    service::{ServiceManagerSpec, ServiceReadiness},
    sql::{Connection, DatabaseKind, SqlTlsMode},
    virtual_ip::CidrAddress,
    wait::{HttpProbe, ReadinessProbe},
};
use crate::{
    expression::{Expression, ExpressionScope},
    group::ComponentProbe,
};

/// An error message and its remedy.
pub type InvalidActionParams = (String, &'static str);

const USE_ABSOLUTE_PATH: &str = "use an absolute path";

impl Action {
    /// Finds a parameter that is invalid on every host.
    pub fn find_invalid_params(&self) -> Option<InvalidActionParams> {
        with_params!(self, params => params.find_invalid())
            .or_else(|| invalid_expression("expect", with_params!(self, params => json!(params))["expect"].as_str()?))
    }
}

impl ComponentProbe {
    /// Finds a probe setting that is invalid on every host.
    pub fn find_invalid_params(&self) -> Option<InvalidActionParams> {
        match self {
            ComponentProbe::Service(probe) => check_service("the probe", &probe.manager, None),
            ComponentProbe::Process(selector) => check_process_selector("the probe", selector),
            ComponentProbe::Tcp(_) => None,
            ComponentProbe::All(list) | ComponentProbe::Any(list) if list.is_empty() => {
                Some(("the list of probes is empty".to_owned(), "add a probe, or remove the component"))
            }
            ComponentProbe::All(list) | ComponentProbe::Any(list) => {
                list.iter().find_map(|listed| listed.to_probe().find_invalid_params())
            }
            ComponentProbe::VirtualIp(probe) => CidrAddress::parse_virtual(&probe.address).err(),
            ComponentProbe::DnsRecord(record) => record.find_invalid_params(),
            ComponentProbe::Pgbouncer(route) => route.find_invalid_address(),
            ComponentProbe::Mysql(probe) => check_program("the probe", std::slice::from_ref(&probe.server.client)),
            ComponentProbe::Http(probe) => check_http_probe(probe),
            ComponentProbe::Command(command) => check_program("the probe", &command.argv)
                .or_else(|| invalid_expression("stopped", command.stopped.as_deref()?)),
            ComponentProbe::Sql(query) => {
                check_connection(&query.connection).or_else(|| invalid_row_check(query.expect.as_deref()?))
            }
        }
    }
}

pub(super) fn invalid_expression(key: &str, text: &str) -> Option<InvalidActionParams> {
    let error = Expression::parse(text).err()?;
    Some((format!("{key}: {error}"), "write a CEL expression, and compare with =="))
}

fn invalid_row_check(text: &str) -> Option<InvalidActionParams> {
    let Ok(expression) = Expression::parse(text) else { return invalid_expression("expect", text) };
    let unknown = expression.references().into_iter().find(|root| root != "rows")?;
    Some((
        format!("expect: {text:?} refers to {unknown}, but only \"rows\" is available"),
        "use an expression such as rows[0].column == 1",
    ))
}

/// Whether the path is absolute. Accepts both Unix and Windows paths, because the target host is not known here.
pub(crate) fn is_absolute(path: &str) -> bool {
    let has_drive = matches!(path.as_bytes(), [letter, b':', b'\\' | b'/', ..] if letter.is_ascii_alphabetic());
    path.starts_with('/') || path.starts_with(r"\\") || has_drive
}

pub(super) fn check_path(context: &str, path: &str) -> Option<InvalidActionParams> {
    (!is_absolute(path)).then(|| (format!("{context}: file {path:?} is not an absolute path"), USE_ABSOLUTE_PATH))
}

pub(super) fn check_program(context: &str, argv: &[String]) -> Option<InvalidActionParams> {
    match argv.first() {
        None => Some((format!("{context}: argv is empty"), "begin argv with the program's absolute path")),
        Some(program) if is_absolute(program) => None,
        Some(program) => Some((format!("{context}: program {program:?} is not an absolute path"), USE_ABSOLUTE_PATH)),
    }
}

/// Checks that a regular expression compiles. The check uses the CEL evaluator, which accepts the same regex syntax as
/// the agent, except for flags such as `(?-u)`. Patterns with flags are therefore accepted unchecked.
pub(super) fn check_regex(matching: &str) -> Option<InvalidActionParams> {
    let scope: ExpressionScope = [("pattern".to_owned(), json!(matching))].into();
    let compiles = || Expression::parse("''.matches(pattern)").and_then(|matches| matches.evaluate(&scope)).is_ok();
    let is_valid = matching.contains("(?") || compiles();
    (!is_valid).then(|| {
        (format!("matching {matching:?} is not a valid regular expression"), "write \\( for a literal parenthesis")
    })
}

pub(super) fn check_mode(mode: &str) -> Option<InvalidActionParams> {
    let is_mode = u32::from_str_radix(mode, 8).is_ok_and(|mode| mode <= 0o7777);
    (!is_mode).then(|| (format!("{mode:?} is not a valid file mode"), "use octal digits, such as \"0640\""))
}

pub(super) fn check_http_probe(probe: &HttpProbe) -> Option<InvalidActionParams> {
    let (url, has_tls) = (&probe.url, probe.url.starts_with("https://"));
    let (message, remedy) = match (has_tls, probe.url.starts_with("http://")) {
        (false, false) => ("does not begin with http:// or https://", "write http://host:port/path"),
        (false, true) if probe.ca_file.is_some() || !probe.verify => {
            ("does not use TLS, so ca_file and verify have no effect", "use https://, or remove both settings")
        }
        (true, _) if probe.ca_file.is_some() && !probe.verify => {
            ("has conflicting settings: ca_file and verify: false", "remove one of them")
        }
        _ => return None,
    };
    Some((format!("the URL {url:?} {message}"), remedy))
}

pub(super) fn check_service(
    context: &str,
    manager: &ServiceManagerSpec,
    ready: Option<&ServiceReadiness>,
) -> Option<InvalidActionParams> {
    let commands = match manager {
        ServiceManagerSpec::Commands { start, stop, status } => vec![start, stop, status],
        ServiceManagerSpec::Auto | ServiceManagerSpec::Systemd | ServiceManagerSpec::Sysv => Vec::new(),
    };
    let of_manager = commands.iter().find_map(|command| check_program(context, &command.argv));
    of_manager.or_else(|| match ready?.probe.as_ref()? {
        ReadinessProbe::Tcp(_) => None,
        ReadinessProbe::Http(probe) => check_http_probe(probe),
        ReadinessProbe::Command(command) => check_program("ready", &command.argv),
    })
}

pub(super) fn check_process_selector(context: &str, selector: &ProcessSelector) -> Option<InvalidActionParams> {
    let mut conditions = [&selector.program, &selector.arguments_contain, &selector.user].into_iter().flatten();
    let has_condition = conditions.any(|text| !text.is_empty());
    (!has_condition).then(|| {
        (format!("{context} does not specify which processes to match"), "add program, arguments_contain or user")
    })
}

/// Checks that a PostgreSQL server is given as a Debian cluster name such as `15/main`, not as a service or systemd
/// unit name.
pub(super) fn check_pg_server(context: &str, server: &PgServer) -> Option<InvalidActionParams> {
    let name = match server {
        PgServer::Installation(installation) if installation.data.starts_with('/') => return None,
        PgServer::Installation(installation) => {
            let message = format!("{context}: data directory {:?} is not an absolute path", installation.data);
            return Some((message, USE_ABSOLUTE_PATH));
        }
        PgServer::Cluster(name) => name,
    };
    let is_valid = name.split_once('/').is_some_and(|(version, cluster)| {
        version.starts_with(|first: char| first.is_ascii_digit()) && !cluster.is_empty() && !cluster.contains('/')
    });
    let remedy = "use a name from pg_lsclusters, such as 15/main, or { data: DIRECTORY, service: NAME }";
    (!is_valid).then(|| (format!("{context}: {name:?} is not a valid PostgreSQL cluster name"), remedy))
}

pub(super) fn check_connection(connection: &Connection) -> Option<InvalidActionParams> {
    if connection.port == Some(0) {
        return Some(("port 0 is not valid for a connection".to_owned(), "set the correct port, or remove \"port\""));
    }
    if let Some(invalid) = connection.find_invalid_login() {
        return Some(invalid);
    }
    if connection.kind != DatabaseKind::Postgres {
        return None;
    }
    match connection.tls {
        Some(SqlTlsMode::Strict | SqlTlsMode::Trust) => {
            let message = "PostgreSQL connections support only tls: off and tls: verify";
            Some((message.to_owned(), "set tls: verify and ca_file on the connection"))
        }
        Some(SqlTlsMode::Verify) if connection.ca_file.is_none() => {
            let message = "tls: verify requires the CA that signed the server's certificate";
            Some((message.to_owned(), "set ca_file on the connection"))
        }
        Some(SqlTlsMode::Verify | SqlTlsMode::Off) | None => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_action_parameters_are_rejected_before_execution() {
        let postgres = |tls: &str| json!({ "host": "h", "database": "d", "user": "u", "tls": tls });
        let closed = json!({ "host": "h", "database": "d", "user": "u", "port": 0 });
        let page = |more: &str| json!({ "url": format!("{more}://h/"), "ca_file": "/ca.pem", "verify": false });
        for (name, params, expected) in [
            ("file.properties", json!({ "path": "/a" }), "specifies no edit"),
            (
                "file.template",
                json!({ "path": "/a", "content": "", "mode": "999" }),
                "\"999\" is not a valid file mode",
            ),
            ("file.template", json!({ "path": "a", "content": "" }), "\"a\" is not an absolute path"),
            ("file.line", json!({ "path": "/a", "line": "x", "matching": "(" }), "is not a valid regular expression"),
            ("exec.run", json!({ "argv": ["ls"] }), "\"ls\" is not an absolute path"),
            ("exec.run", json!({ "argv": [] }), "argv is empty"),
            ("exec.check", json!({ "argv": ["ls"] }), "\"ls\" is not an absolute path"),
            ("exec.run", json!({ "argv": ["/x"], "unless": { "argv": ["y"] } }), "\"unless\" of exec.run"),
            ("process.stop", json!({}), "does not specify which processes"),
            ("host.room", json!({ "free": "1GiB" }), "without a path"),
            ("file.digest", json!({ "paths": [] }), "specifies no files"),
            ("host.room", json!({ "path": "srv" }), "\"srv\" is not an absolute path"),
            ("wait.http", json!({ "url": "h:80/" }), "does not begin with http:// or https://"),
            ("wait.http", page("http"), "does not use TLS"),
            ("wait.http", page("https"), "conflicting settings"),
            ("sql.query", json!({ "connection": postgres("verify"), "sql": "" }), "requires the CA"),
            (
                "sql.query",
                json!({ "connection": postgres("trust"), "sql": "" }),
                "support only tls: off and tls: verify",
            ),
            ("sql.exec", json!({ "connection": closed, "statements": [] }), "port 0"),
            ("pg.stop", json!({ "server": "15-main" }), "not a valid PostgreSQL cluster name"),
            ("pg.state", json!({ "server": "/var/lib/postgresql/15/main" }), "not a valid PostgreSQL cluster name"),
            ("pg.stop", json!({ "server": { "data": "srv/pg", "service": "pg" } }), "\"srv/pg\" is not an absolute"),
        ] {
            let action = Action::parse(name, &params).unwrap_or_else(|error| panic!("{error}"));
            let (message, remedy) =
                action.find_invalid_params().unwrap_or_else(|| panic!("{name} {params} was accepted"));
            assert!(message.contains(expected) && !remedy.is_empty(), "{name} {params}: {message}");
        }
        for (name, params) in [
            ("file.template", json!({ "path": r"C:\a", "content": "", "mode": "0640" })),
            ("file.line", json!({ "path": "/a", "line": "x", "matching": "^x=(a|b)$" })),
            ("sql.query", json!({ "connection": postgres("off"), "sql": "" })),
            ("process.running", json!({ "user": "slony" })),
            ("host.room", json!({ "path": "/srv", "free": 1_000_000, "load": 2 })),
            ("host.room", json!({ "memory": "1GiB" })),
            ("pg.stop", json!({ "server": "15/main" })),
            ("pg.start", json!({ "server": { "data": "/srv/pg", "service": "pg" }, "role": "standby" })),
        ] {
            let action = Action::parse(name, &params).unwrap_or_else(|error| panic!("{error}"));
            assert_eq!(action.find_invalid_params(), None, "{name} {params}");
        }
    }

    #[test]
    fn cmdlet_that_observes_itself_is_a_check() {
        let is_check = |run: &str| {
            let params =
                json!({ "shell": "/x", "run": { "cmdlet": run }, "get": { "cmdlet": "Get-X" }, "expect": "result" });
            Action::parse("exec.powershell", &params).expect("an action").is_check()
        };
        assert_eq!(["Get-X", "Set-X"].map(is_check), [true, false]);
    }
}
