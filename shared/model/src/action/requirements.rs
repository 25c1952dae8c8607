//! Derives from an action's parameters which resources it will access.
//!
//! This list is checked against the policy before the action inspects or changes the host, so that no action can bypass
//! the policy. If an action discovers more resources at run time, such as the executable behind a name, it checks those
//! itself.

use super::{
    Action, ActionParams,
    exec::{CommandSpec, ExecCheckParams},
    pg::PgServer,
    process::ProcessSelector,
    service::{ServiceManagerSpec, ServiceReadiness},
    slony::SlonyServer,
    sql::Connection,
    wait::ReadinessProbe,
};
use crate::{
    policy::{CommandLine, CommandPurpose, environment},
    text::{TextSegment, TextWithSecrets},
};

/// One resource that an action needs the policy to allow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PolicyRequirement {
    Service(String),
    Path(String),
    /// A command that the action runs.
    Command(CommandLine),
    /// A program whose processes the action finds or stops, given as a path or a file name.
    Process(String),
    Database {
        host: String,
        port: u16,
        database: String,
    },
    /// A database of a named SQL Server instance, whose port is not known in advance.
    InstanceDatabase {
        host: String,
        instance: String,
        database: String,
    },
    /// A SQL Server host that the agent logs in to with its own Windows account.
    WindowsAuthHost(String),
    User(String),
    Secret(String),
    /// An environment variable that affects which code the program runs.
    Variable(String),
    /// An environment variable that affects which code the program runs, but only on Windows.
    WindowsVariable(String),
    /// A program's `PATH` or `HOME` variable. It needs a policy entry only if an untrusted user could write to one of
    /// its directories. `user` is the user that the program runs as; `None` means the agent's user.
    SearchPath {
        variable: String,
        value: String,
        user: Option<String>,
    },
    /// The directory in which a program is started.
    Directory {
        directory: String,
        program: String,
    },
    /// A PowerShell cmdlet.
    Cmdlet(String),
    /// A URL that a request with a method, body or headers from the runbook is sent to.
    Url(String),
    /// A DNS name whose records the action changes, in lower case and without the final dot.
    DnsName(String),
    /// A PostgreSQL server with everything that belongs to it: its files, processes, user and programs.
    Postgres(String),
    /// An IP address that the action assigns or removes, without its prefix length.
    VirtualIp(String),
}

/// A resource that the action checks against the policy itself, once it has inspected the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunTimeRequirement {
    /// The files that match a glob pattern.
    FilePattern(String),
    /// The files in a directory.
    Directory(String),
    /// Like `Directory`, but named by a database server that may run on another machine.
    ServerDirectory(String),
    /// The processes of a selector that names no program.
    UnnamedProcesses,
    /// The processes of a program with this file name, which the action kills as a last resort.
    Process(&'static str),
}

#[derive(Default)]
pub struct PolicyRequirements {
    pub declared: Vec<PolicyRequirement>,
    pub at_run_time: Vec<RunTimeRequirement>,
}

/// Returns the action's declared policy requirements, in the order of its parameters.
pub fn policy_requirements(action: &Action) -> Vec<PolicyRequirement> {
    PolicyRequirements::of(action).declared
}

impl PolicyRequirements {
    pub fn of(action: &Action) -> Self {
        let mut needs = Self::default();
        with_params!(action, params => params.require(&mut needs));
        needs
    }
    pub(super) fn file_pattern(&mut self, pattern: &str) {
        self.path(pattern);
        self.at_run_time.push(RunTimeRequirement::FilePattern(pattern.to_owned()));
    }
    pub(super) fn service(&mut self, name: &str, manager: &ServiceManagerSpec, ready: Option<&ServiceReadiness>) {
        self.declared.push(PolicyRequirement::Service(name.to_owned()));
        if let ServiceManagerSpec::Commands { start, stop, status } = manager {
            [start, stop].into_iter().for_each(|command| self.command_for(CommandPurpose::Changes, command));
            self.command(status);
        }
        match ready.and_then(|ready| ready.probe.as_ref()) {
            Some(ReadinessProbe::Command(command)) => self.command(command),
            Some(ReadinessProbe::Http(page)) => page.ca_file.iter().for_each(|path| self.path(path)),
            Some(ReadinessProbe::Tcp(_)) | None => {}
        }
        let others = ready.into_iter().flat_map(|ready| &ready.services);
        self.declared.extend(others.map(|name| PolicyRequirement::Service(name.clone())));
    }
    pub(super) fn path(&mut self, path: &str) {
        self.declared.push(PolicyRequirement::Path(path.to_owned()));
    }
    pub(super) fn text(&mut self, text: &TextWithSecrets) {
        if let TextWithSecrets::Pieces { pieces } = text {
            let secrets = pieces.iter().filter_map(|piece| match piece {
                TextSegment::Secret(name) => Some(PolicyRequirement::Secret(name.clone())),
                TextSegment::Text(_) => None,
            });
            self.declared.extend(secrets);
        }
    }
    /// Adds a command that only reads.
    pub(super) fn command(&mut self, command: &CommandSpec) {
        self.command_with_input(None, command, None);
    }
    pub(super) fn command_for(&mut self, purpose: CommandPurpose, command: &CommandSpec) {
        self.command_with_input(Some(purpose), command, None);
    }
    pub(super) fn command_with_input(
        &mut self,
        only_for: Option<CommandPurpose>,
        command: &CommandSpec,
        stdin: Option<&TextWithSecrets>,
    ) {
        let line = CommandLine { only_for, stdin: stdin.map(ToString::to_string), ..command.into() };
        self.declared.push(PolicyRequirement::Command(line));
        command.user.iter().for_each(|user| self.declared.push(PolicyRequirement::User(user.clone())));
        self.declared.extend(
            command.environment.iter().filter_map(|(name, text)| variable(name, text, command.user.as_deref())),
        );
        command.environment.values().for_each(|text| self.text(text));
        let program = command.argv.first().cloned().unwrap_or_default();
        self.declared
            .extend(command.directory.clone().map(|directory| PolicyRequirement::Directory { directory, program }));
        stdin.into_iter().for_each(|text| self.text(text));
    }
    pub(super) fn check(&mut self, check: &ExecCheckParams) {
        self.command_with_input(None, &check.command(), check.stdin.as_ref());
    }
    pub(super) fn selector(&mut self, selector: &ProcessSelector) {
        match &selector.program {
            Some(program) => self.declared.push(PolicyRequirement::Process(program.clone())),
            None => self.at_run_time.push(RunTimeRequirement::UnnamedProcesses),
        }
    }
    fn database_on(&mut self, connection: &Connection, database: &str) {
        let (host, database) = (connection.host.clone(), database.to_owned());
        self.declared.push(match connection.instance_name.clone() {
            Some(instance) => PolicyRequirement::InstanceDatabase { host, instance, database },
            None => PolicyRequirement::Database { host, port: connection.port(), database },
        });
    }
    pub(super) fn connection(&mut self, connection: &Connection) {
        self.database_on(connection, &connection.database);
        if connection.uses_agent_account() {
            self.declared.push(PolicyRequirement::WindowsAuthHost(connection.host.clone()));
        }
        connection.password.iter().for_each(|text| self.text(text));
        connection.ca_file.iter().for_each(|path| self.path(path));
    }
    /// Adds the policy requirements for connecting to every SQL Server instance of an availability group, because the
    /// action may send statements to any of them.
    pub(super) fn group(&mut self, connection: &Connection, replicas: &[Connection]) {
        self.connection(connection);
        replicas.iter().for_each(|replica| self.connection(replica));
    }
    /// Adds requirements for the connection and for the database that the action operates on.
    pub(super) fn database(&mut self, connection: &Connection, database: &str) {
        self.connection(connection);
        if database != connection.database {
            self.database_on(connection, database);
        }
    }
    pub(super) fn postgres(&mut self, server: &PgServer) {
        self.declared.push(PolicyRequirement::Postgres(server.name().to_owned()));
        // A custom PostgreSQL installation can specify any system service, so the policy must allow that service too. A
        // Debian-style PostgreSQL cluster needs no such check, because its service name is derived from the cluster
        // name.
        if let PgServer::Installation(own) = server {
            self.declared.push(PolicyRequirement::Service(own.service.clone()));
        }
    }
    pub(super) fn servers(&mut self, servers: &[Option<&SlonyServer>], databases: &[String]) {
        for server in servers.iter().copied().flatten() {
            for database in databases {
                self.declared.push(PolicyRequirement::Database {
                    host: server.address.clone(),
                    port: server.port,
                    database: database.clone(),
                });
            }
            server.password.iter().for_each(|text| self.text(text));
        }
    }
}

/// What the policy must allow for an environment variable, if anything.
fn variable(name: &str, text: &TextWithSecrets, user: Option<&str>) -> Option<PolicyRequirement> {
    let seen = environment::effective_name(name);
    Some(match text.plain() {
        // `PATH` and `HOME` need no policy entry if their directories are safe. The directories cannot be checked if
        // the value contains a secret, or if the variable's name contains `=`. In those cases the policy must list the
        // variable.
        Some(value) if environment::DIRECTORY_VARIABLES.contains(&name) => PolicyRequirement::SearchPath {
            variable: name.to_owned(),
            value: value.to_owned(),
            user: user.map(str::to_owned),
        },
        _ if environment::is_sensitive(seen) => PolicyRequirement::Variable(seen.to_owned()),
        _ if environment::is_sensitive_on_windows(seen) => PolicyRequirement::WindowsVariable(seen.to_owned()),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn command(line: serde_json::Value) -> PolicyRequirement {
        PolicyRequirement::Command(serde_json::from_value(line).expect("a command line"))
    }

    #[test]
    fn exec_requirements_include_programs_users_paths_and_secrets() {
        let params = json!({
            "argv": ["/bin/do", "x"], "user": "postgres", "creates": "/srv/done",
            "environment": { "P": { "pieces": [{ "text": "a" }, { "secret": "fdb" }] } },
            "unless": { "argv": ["/bin/test"] },
        });
        let action = Action::parse("exec.run", &params).expect("an action");
        let expected = [
            command(json!({
                "argv": ["/bin/do", "x"], "only_for": "changes", "user": "postgres",
                "environment": { "P": "a${secret('fdb')}" },
            })),
            PolicyRequirement::User("postgres".into()),
            PolicyRequirement::Secret("fdb".into()),
            command(json!({ "argv": ["/bin/test"] })),
            PolicyRequirement::Path("/srv/done".into()),
        ];
        assert_eq!(policy_requirements(&action), expected);
    }

    #[test]
    fn requirements_include_sensitive_variables_and_working_directory() {
        let names = ["BASH_ENV", "BASH_FUNC_ls%%", "LD_PRELOAD", "PATH=/x", "PERL5OPT", "PYTHONPATH", "ENV=x;"];
        let others = ["DB_PASSWORD", "PGPASSWORD", "PYTHONUNBUFFERED", "LDAP_HOST", "ENVIRONMENT"];
        let environment: serde_json::Map<String, serde_json::Value> =
            names.iter().chain(&others).map(|name| ((*name).to_owned(), json!("$(id)"))).collect();
        let program = json!({ "argv": ["/bin/do"], "environment": environment, "directory": "/srv" });
        let of = |name: &str, params| policy_requirements(&Action::parse(name, &params).expect("an action"));
        let mut expected = vec![command(program.clone())];
        let seen = ["BASH_ENV", "BASH_FUNC_ls%%", "ENV", "LD_PRELOAD", "PATH", "PERL5OPT", "PYTHONPATH"];
        expected.extend(seen.map(|name| PolicyRequirement::Variable(name.to_owned())));
        expected.push(PolicyRequirement::Directory { directory: "/srv".into(), program: "/bin/do".into() });
        assert_eq!(of("exec.run", program.clone())[1..], expected[1..]);
        for name in ["exec.check", "wait.until"] {
            assert_eq!(of(name, program.clone()), expected, "{name}");
        }
        let nested = of("exec.run", json!({ "argv": ["/bin/do"], "unless": program }));
        assert_eq!(nested[1..], expected);
    }

    #[test]
    fn path_and_home_variables_need_directory_check_unless_set_from_secret() {
        let secret = json!({ "pieces": [{ "secret": "folders" }] });
        let params = json!({
            "argv": ["/bin/do"], "user": "app", "environment": { "HOME": "/srv/app", "LANG": "C", "PATH": secret },
        });
        let search_path = PolicyRequirement::SearchPath {
            variable: "HOME".into(),
            value: "/srv/app".into(),
            user: Some("app".to_owned()),
        };
        let expected = [
            PolicyRequirement::User("app".into()),
            search_path,
            PolicyRequirement::Variable("PATH".into()),
            PolicyRequirement::Secret("folders".into()),
        ];
        assert_eq!(policy_requirements(&Action::parse("exec.run", &params).expect("an action"))[1..], expected);
    }

    #[test]
    fn process_selector_without_program_adds_no_policy_requirement() {
        let params = json!({ "arguments_contain": "x", "watchdogs": [{ "program": "/opt/dog" }, { "user": "app" }] });
        let action = Action::parse("process.stop", &params).expect("an action");
        assert_eq!(policy_requirements(&action), [PolicyRequirement::Process("/opt/dog".into())]);
    }

    #[test]
    fn slony_action_requires_permission_for_each_database_on_both_servers() {
        let server = |port: u16| json!({ "name": "a", "address": "127.0.0.1", "port": port, "user": "u" });
        let params =
            json!({ "databases": ["fdb", "edb"], "origin": server(1), "subscriber": server(2), "primary": "a" });
        let action = Action::parse("slony.join", &params).expect("an action");
        assert_eq!(policy_requirements(&action).len(), 4);
    }
}
