//! Parameters that are well formed, but that no host could do anything with.
//!
//! They are refused in files, and not where stored runbooks are read again: an operator who has applied such a step can
//! go on with it. Agents refuse the same.

use serde_json::json;

use super::{
    Action,
    pg::Place,
    process::Selector,
    service::{Manager, Ready},
    sql::{Connection, Kind, Tls},
    wait::{HttpProbe, Probe},
};
use crate::{
    expression::{Expression, Scope},
    group::ComponentProbe,
};

/// What makes no sense, and what to write instead.
pub type Nonsense = (String, &'static str);

const ABSOLUTE: &str = "write the whole path, from the root";

impl Action {
    /// Why no host can do it, whatever is there.
    pub fn nonsense(&self) -> Option<Nonsense> {
        self.invalid_parameter().or_else(|| invalid_expression("expect", self.expectation()?))
    }

    fn expectation(&self) -> Option<&str> {
        match self {
            Action::ExecRun(run) => run.expect.as_deref(),
            Action::ExecCheck(check) => check.expect.as_deref(),
            Action::ExecPowershell(shell) => shell.expect.as_deref(),
            Action::WaitUntil(until) => until.expect.as_deref(),
            Action::FileDigest(digest) => digest.expect.as_deref(),
            Action::SqlQuery(query) => query.expect.as_deref(),
            Action::PgState(state) => state.expect.as_deref(),
            Action::MssqlAgRole(role) => role.expect.as_deref(),
            _ => None,
        }
    }

    fn invalid_parameter(&self) -> Option<Nonsense> {
        let name = self.name();
        match self {
            Action::FileProperties(edits) => {
                let is_idle = edits.set.is_empty()
                    && edits.unset.is_empty()
                    && edits.remove_from_list.is_empty()
                    && edits.add_to_list.is_empty();
                let idle = is_idle
                    .then(|| (format!("{name} asks for no edit"), "add set, unset, add_to_list or remove_from_list"));
                idle.or_else(|| path(name, &edits.path))
            }
            Action::FileLine(line) => path(name, &line.path).or_else(|| pattern(line.matching.as_deref()?)),
            Action::FileReplace(replace) => path(name, &replace.path),
            Action::FileTemplate(template) => path(name, &template.path).or_else(|| mode(template.mode.as_deref()?)),
            Action::FileCopy(copy) => path(name, &copy.from).or_else(|| path(name, &copy.to)),
            Action::FileBackup(backup) => path(name, &backup.path),
            Action::FileRestore(restore) => path(name, &restore.path),
            Action::FileDigest(digest) => match digest.paths.as_slice() {
                [] => Some((format!("{name} names no file"), "add paths")),
                paths => paths.iter().find_map(|one| path(name, one)),
            },
            Action::ExecRun(run) => {
                program(name, &run.argv).or_else(|| program("unless of exec.run", &run.unless.as_ref()?.argv))
            }
            Action::ExecCheck(check) => program(name, &check.argv),
            Action::ExecPowershell(shell) => program(name, std::slice::from_ref(&shell.shell)),
            Action::WaitUntil(until) => program(name, &until.argv),
            Action::WaitHttp(wanted) => page(&wanted.probe()),
            Action::ServiceStart(start) => service(name, &start.manager, start.ready.as_ref()),
            Action::ServiceStop(stop) => service(name, &stop.manager, None),
            Action::ServiceRestart(restart) => service(name, &restart.manager, restart.ready.as_ref()),
            Action::ServiceRunning(running) => service(name, &running.manager, running.ready.as_ref()),
            Action::ServiceStopped(stopped) => service(name, &stopped.manager, None),
            Action::ProcessStop(stop) => process(name, &stop.selector())
                .or_else(|| stop.watchdogs.iter().find_map(|one| process("watchdogs", one))),
            Action::ProcessRunning(running) => process(name, &running.selector()),
            Action::HostRoom(room) => match (&room.path, room.free) {
                (None, Some(_)) => Some((format!("{name} does not say where so much must be free"), "add path")),
                (at, _) => path(name, at.as_deref()?),
            },
            Action::SqlExec(exec) => connection(&exec.connection),
            Action::SqlQuery(query) => connection(&query.connection),
            Action::PgLogicalState(state) if state.connection.kind != Kind::Postgres => {
                Some((format!("{name} cannot use a SQL Server connection"), "name a PostgreSQL connection"))
            }
            Action::PgLogicalState(state) => connection(&state.connection),
            Action::PgState(state) => server(name, &state.server),
            Action::PgReady(ready) => server(name, &ready.server),
            Action::PgStop(stop) => server(name, &stop.server),
            Action::PgStart(start) => server(name, &start.server),
            Action::PgPromote(promote) => server(name, &promote.server),
            Action::PgForcePromote(promote) => server(name, &promote.server),
            Action::PgFollow(follow) => server(name, &follow.server),
            Action::PgSynchronous(synchronous) => server(name, &synchronous.server),
            _ => None,
        }
    }
}

impl ComponentProbe {
    /// Why no host can be asked, whatever is there.
    pub fn nonsense(&self) -> Option<Nonsense> {
        match self {
            ComponentProbe::Service(probe) => service("the probe", &probe.manager, None),
            ComponentProbe::Process(selector) => process("the probe", selector),
            ComponentProbe::Tcp(_) => None,
            ComponentProbe::Http(probe) => page(probe),
            ComponentProbe::Command(command) => program("the probe", &command.argv)
                .or_else(|| invalid_expression("stopped", command.stopped.as_deref()?)),
            ComponentProbe::Sql(query) => {
                connection(&query.connection).or_else(|| invalid_row_check(query.expect.as_deref()?))
            }
        }
    }
}

fn invalid_expression(key: &str, text: &str) -> Option<Nonsense> {
    let error = Expression::parse(text).err()?;
    Some((format!("{key}: {error}"), "write a CEL expression, and compare with =="))
}

fn invalid_row_check(text: &str) -> Option<Nonsense> {
    let Ok(expression) = Expression::parse(text) else { return invalid_expression("expect", text) };
    let unknown = expression.references().into_iter().find(|root| root != "rows")?;
    Some((format!("expect: {text:?} reads {unknown}, and a query has only rows"), "write it as in rows[0].column == 1"))
}

/// Accepts paths of Unix and of Windows, because the host is not known here.
pub(crate) fn is_absolute(path: &str) -> bool {
    let has_drive = matches!(path.as_bytes(), [letter, b':', b'\\' | b'/', ..] if letter.is_ascii_alphabetic());
    path.starts_with('/') || path.starts_with(r"\\") || has_drive
}

fn path(whose: &str, path: &str) -> Option<Nonsense> {
    (!is_absolute(path)).then(|| (format!("{whose} names the file {path:?}, which is not an absolute path"), ABSOLUTE))
}

fn program(whose: &str, argv: &[String]) -> Option<Nonsense> {
    match argv.first() {
        None => Some((format!("{whose} names no program"), "begin argv with the program's absolute path")),
        Some(program) if is_absolute(program) => None,
        Some(program) => {
            Some((format!("{whose} names the program {program:?}, which is not an absolute path"), ABSOLUTE))
        }
    }
}

/// CEL has the same regular expressions, so it judges them. It does not know flags such as `(?-u)`, so those pass.
fn pattern(matching: &str) -> Option<Nonsense> {
    let scope: Scope = [("pattern".to_owned(), json!(matching))].into();
    let is_read = || Expression::parse("''.matches(pattern)").and_then(|matches| matches.evaluate(&scope)).is_ok();
    let is_good = matching.contains("(?") || is_read();
    (!is_good).then(|| (format!("matching {matching:?} is no regular expression"), "write \\( for a bracket itself"))
}

fn mode(mode: &str) -> Option<Nonsense> {
    let is_mode = u32::from_str_radix(mode, 8).is_ok_and(|mode| mode <= 0o7777);
    (!is_mode).then(|| (format!("{mode:?} is no file's mode"), "write it in octal digits, as in \"0640\""))
}

fn page(probe: &HttpProbe) -> Option<Nonsense> {
    let (url, has_tls) = (&probe.url, probe.url.starts_with("https://"));
    let (what, remedy) = match (has_tls, probe.url.starts_with("http://")) {
        (false, false) => ("does not begin with http:// or https://", "write http://host:port/path"),
        (false, true) if probe.ca_file.is_some() || !probe.verify => {
            ("has no TLS, and ca_file and verify mean nothing", "write https://, or take them out")
        }
        (true, _) if probe.ca_file.is_some() && !probe.verify => {
            ("is given a ca_file and verify: false, which contradict each other", "take one of them out")
        }
        _ => return None,
    };
    Some((format!("the URL {url:?} {what}"), remedy))
}

fn service(whose: &str, manager: &Manager, ready: Option<&Ready>) -> Option<Nonsense> {
    let commands = match manager {
        Manager::Commands { start, stop, status } => vec![start, stop, status],
        Manager::Auto | Manager::Systemd | Manager::Sysv => Vec::new(),
    };
    let of_manager = commands.iter().find_map(|command| program(whose, &command.argv));
    of_manager.or_else(|| match ready?.probe.as_ref()? {
        Probe::Tcp(_) => None,
        Probe::Http(probe) => page(probe),
        Probe::Command(command) => program("ready", &command.argv),
    })
}

fn process(whose: &str, selector: &Selector) -> Option<Nonsense> {
    let mut said = [&selector.program, &selector.arguments_contain, &selector.user].into_iter().flatten();
    let is_meant = said.any(|text| !text.is_empty());
    (!is_meant).then(|| (format!("{whose} does not say which processes"), "add program, arguments_contain or user"))
}

/// A server is named as in `15/main`. Its service and its unit have other names.
fn server(whose: &str, place: &Place) -> Option<Nonsense> {
    let name = match place {
        Place::Installation(own) if own.data.starts_with('/') => return None,
        Place::Installation(own) => {
            let what = format!("{whose} names the data directory {:?}, which is not an absolute path", own.data);
            return Some((what, ABSOLUTE));
        }
        Place::Cluster(name) => name,
    };
    let is_right = name.split_once('/').is_some_and(|(version, cluster)| {
        version.starts_with(|first: char| first.is_ascii_digit()) && !cluster.is_empty() && !cluster.contains('/')
    });
    let remedy = "write it as in 15/main, as pg_lsclusters shows it, or as { data: DIRECTORY, service: NAME }";
    (!is_right).then(|| (format!("{whose} names the server {name:?}, and none is called so"), remedy))
}

fn connection(connection: &Connection) -> Option<Nonsense> {
    if connection.port == Some(0) {
        return Some(("a connection has port 0, where nothing answers".to_owned(), "write its port, or take port out"));
    }
    if connection.kind != Kind::Postgres {
        return None;
    }
    match connection.tls {
        Some(Tls::Strict | Tls::Trust) => {
            let what = "PostgreSQL knows tls: off and tls: verify alone";
            Some((what.to_owned(), "give the connection tls: verify and a ca_file"))
        }
        Some(Tls::Verify) if connection.ca_file.is_none() => {
            let what = "tls: verify needs the authority that signed the server's certificate";
            Some((what.to_owned(), "give the connection a ca_file"))
        }
        Some(Tls::Verify | Tls::Off) | None => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_no_host_could_do_is_known_before_one_is_asked() {
        let postgres = |tls: &str| json!({ "host": "h", "database": "d", "user": "u", "tls": tls });
        let closed = json!({ "host": "h", "database": "d", "user": "u", "port": 0 });
        let page = |more: &str| json!({ "url": format!("{more}://h/"), "ca_file": "/ca.pem", "verify": false });
        for (name, params, said) in [
            ("file.properties", json!({ "path": "/a" }), "asks for no edit"),
            ("file.template", json!({ "path": "/a", "content": "", "mode": "999" }), "\"999\" is no file's mode"),
            ("file.template", json!({ "path": "a", "content": "" }), "\"a\", which is not an absolute path"),
            ("file.line", json!({ "path": "/a", "line": "x", "matching": "(" }), "is no regular expression"),
            ("exec.run", json!({ "argv": ["ls"] }), "\"ls\", which is not an absolute path"),
            ("exec.run", json!({ "argv": [] }), "names no program"),
            ("exec.check", json!({ "argv": ["ls"] }), "\"ls\", which is not an absolute path"),
            ("exec.run", json!({ "argv": ["/x"], "unless": { "argv": ["y"] } }), "unless of exec.run"),
            ("process.stop", json!({}), "does not say which processes"),
            ("host.room", json!({ "free": "1GiB" }), "does not say where"),
            ("file.digest", json!({ "paths": [] }), "names no file"),
            ("host.room", json!({ "path": "srv" }), "\"srv\", which is not an absolute path"),
            ("wait.http", json!({ "url": "h:80/" }), "does not begin with http:// or https://"),
            ("wait.http", page("http"), "has no TLS"),
            ("wait.http", page("https"), "which contradict each other"),
            ("sql.query", json!({ "connection": postgres("verify"), "sql": "" }), "needs the authority"),
            ("sql.query", json!({ "connection": postgres("trust"), "sql": "" }), "knows tls: off and tls: verify"),
            ("sql.exec", json!({ "connection": closed, "statements": [] }), "port 0"),
            ("pg.stop", json!({ "server": "15-main" }), "none is called so"),
            ("pg.state", json!({ "server": "/var/lib/postgresql/15/main" }), "none is called so"),
            (
                "pg.stop",
                json!({ "server": { "data": "srv/pg", "service": "pg" } }),
                "\"srv/pg\", which is not an absolute",
            ),
        ] {
            let action = Action::parse(name, &params).unwrap_or_else(|error| panic!("{error}"));
            let (what, remedy) = action.nonsense().unwrap_or_else(|| panic!("{name} {params} is taken"));
            assert!(what.contains(said) && !remedy.is_empty(), "{name} {params}: {what}");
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
            assert_eq!(action.nonsense(), None, "{name} {params}");
        }
    }
}
