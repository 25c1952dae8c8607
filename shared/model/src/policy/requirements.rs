//! Derives from an action's parameters which resources it will access.
//!
//! This list is checked against the policy before the action inspects or changes the host, so that no action can bypass
//! the policy. If an action discovers more resources at run time, such as the executable behind a name, it checks those
//! itself.

use super::environment;
use crate::{
    action::{
        Action,
        exec::{CommandSpec, ExecCheckParams},
        pg::PgServer,
        process::ProcessSelector,
        service::{ServiceManagerSpec, ServiceReadiness},
        slony::SlonyServer,
        sql::Connection,
        virtual_ip::CidrAddress,
        wait::ReadinessProbe,
    },
    text::{TextSegment, TextWithSecrets},
};

/// One resource that an action needs the policy to allow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PolicyRequirement {
    Service(String),
    Path(String),
    /// A program that the action runs, given as an absolute path.
    Program(String),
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

/// Returns the action's policy requirements, in the order of its parameters.
pub fn policy_requirements(action: &Action) -> Vec<PolicyRequirement> {
    let mut list = PolicyRequirementList::default();
    match action {
        Action::ServiceStart(p) => list.service(&p.name, &p.manager, p.ready.as_ref()),
        Action::ServiceStop(p) => list.service(&p.name, &p.manager, None),
        Action::ServiceRestart(p) => list.service(&p.name, &p.manager, p.ready.as_ref()),
        Action::ServiceReload(p) => list.service(&p.name, &p.manager, p.ready.as_ref()),
        Action::ServiceRunning(p) => list.service(&p.name, &p.manager, p.ready.as_ref()),
        Action::ServiceStopped(p) => list.service(&p.name, &p.manager, None),
        Action::ProcessStop(p) => {
            list.selector(&p.selector());
            p.watchdogs.iter().for_each(|watchdog| list.selector(watchdog));
        }
        // Reading the process table needs no permission.
        Action::ProcessRunning(_) => {}
        // Querying free space opens no file.
        Action::HostRoom(_) => {}
        Action::NetVirtualIp(p) => list.0.push(PolicyRequirement::VirtualIp(CidrAddress::policy_entry(&p.address))),
        Action::DnsRecord(p) => {
            list.0.push(PolicyRequirement::DnsName(crate::action::dns::normalize_dns_name(&p.name)));
            list.text(&p.key.secret);
        }
        Action::FileProperties(p) => {
            list.path(&p.path);
            p.set.values().for_each(|text| list.text(text));
        }
        Action::FileEdit(p) => {
            list.path(&p.path);
            p.set.values().filter_map(|value| value.text()).for_each(|text| list.text(text));
        }
        Action::FileLine(p) => list.path(&p.path),
        Action::FileReplace(p) => list.path(&p.path),
        Action::FileTemplate(p) => {
            list.path(&p.path);
            list.text(&p.content);
        }
        Action::FileCopy(p) => {
            list.path(&p.from);
            list.path(&p.to);
        }
        Action::FileBackup(p) => list.path(&p.path),
        Action::FileRestore(p) => list.path(&p.path),
        Action::FileDigest(p) => p.paths.iter().for_each(|path| list.path(path)),
        Action::ExecRun(p) => {
            list.command(&p.command());
            p.stdin.iter().for_each(|text| list.text(text));
            p.unless.iter().for_each(|command| list.command(command));
            p.creates.iter().for_each(|path| list.path(path));
        }
        Action::ExecCheck(p) => list.check(p),
        Action::HttpRequest(p) => {
            list.0.push(PolicyRequirement::Url(p.url.clone()));
            list.0.extend(p.unless.iter().map(|unless| PolicyRequirement::Url(unless.url.clone())));
            p.headers.values().chain(&p.body).for_each(|text| list.text(text));
            p.ca_file.iter().for_each(|path| list.path(path));
        }
        Action::SqlExec(p) => list.connection(&p.connection),
        Action::SqlQuery(p) => list.connection(&p.connection),
        Action::SlonyState(p) => list.servers(&[Some(&p.server)], &p.databases),
        Action::SlonyEvidence(p) => list.servers(&[Some(&p.server)], &p.databases),
        Action::SlonyAdvanceSequences(p) => list.servers(&[Some(&p.server)], &p.databases),
        Action::SlonyDrop(p) => list.servers(&[Some(&p.server)], &p.databases),
        Action::SlonyCopy(p) => list.servers(&[Some(&p.from), Some(&p.to)], &p.databases),
        Action::SlonyStart(p) => {
            list.servers(&[Some(&p.server)], &p.databases);
            p.scripts
                .values()
                .chain(p.watchdogs.values())
                .for_each(|script| list.0.push(PolicyRequirement::Program(script.clone())));
            p.user.iter().for_each(|user| list.0.push(PolicyRequirement::User(user.clone())));
        }
        Action::SlonyStop(p) => {
            list.servers(&[Some(&p.server)], &p.databases);
            list.0.push(PolicyRequirement::Process("slon".to_owned()));
            p.watchdogs.iter().for_each(|watchdog| list.0.push(PolicyRequirement::Process(watchdog.clone())));
        }
        Action::SlonyInit(p) => list.servers(&[Some(&p.origin), p.subscriber.as_ref()], &p.databases),
        Action::SlonyJoin(p) => list.servers(&[Some(&p.origin), Some(&p.subscriber)], &p.databases),
        Action::SlonySubscribe(p) => list.servers(&[Some(&p.origin), Some(&p.subscriber)], &p.databases),
        Action::SlonyCaughtUp(p) => list.servers(&[Some(&p.origin), Some(&p.subscriber)], &p.databases),
        Action::SlonyMoveSet(p) => list.servers(&[Some(&p.old_origin), Some(&p.new_origin)], &p.databases),
        Action::SlonyFailover(p) => list.servers(&[Some(&p.failed), Some(&p.backup)], &p.databases),
        Action::SlonyOrigin(p) => list.servers(&[Some(&p.server)], &p.databases),
        Action::SlonyVerify(p) => list.servers(&[Some(&p.origin), p.subscriber.as_ref()], &p.databases),
        Action::SlonyLostRows(p) => list.servers(&[Some(&p.server)], &p.databases),
        Action::ExecPowershell(p) => {
            list.program(std::slice::from_ref(&p.shell));
            for cmdlet in std::iter::once(&p.run).chain(&p.get) {
                list.0.push(PolicyRequirement::Cmdlet(cmdlet.cmdlet.clone()));
                cmdlet.credentials.values().for_each(|credential| list.text(&credential.password));
                cmdlet.secure_strings.values().for_each(|text| list.text(text));
            }
        }
        Action::PgState(p) => list.postgres(&p.server),
        Action::PgReady(p) => list.postgres(&p.server),
        Action::PgStop(p) => list.postgres(&p.server),
        Action::PgStart(p) => list.postgres(&p.server),
        Action::PgPromote(p) => list.postgres(&p.server),
        Action::PgForcePromote(p) => list.postgres(&p.server),
        Action::PgFollow(p) => {
            list.postgres(&p.server);
            p.upstream.password.iter().for_each(|text| list.text(text));
        }
        Action::PgSyncSlots(p) => list.postgres(&p.server),
        Action::PgSynchronous(p) => list.postgres(&p.server),
        Action::ReplicaStatus(p) => list.postgres(&p.server),
        Action::ReplicaCheckUpstream(p) => list.postgres(&p.server),
        Action::ReplicaStop(p) => list.postgres(&p.server),
        Action::ReplicaStopReplication(p) => list.postgres(&p.server),
        Action::ReplicaResumeReplication(p) => list.postgres(&p.server),
        Action::ReplicaPromote(p) => list.postgres(&p.server),
        Action::ReplicaForcePromote(p) => list.postgres(&p.server),
        Action::ReplicaSetSynchronous(p) => list.postgres(&p.server),
        Action::ReplicaCatchUp(p) => {
            list.postgres(&p.server);
            p.upstream.iter().flat_map(|upstream| &upstream.password).for_each(|text| list.text(text));
        }
        Action::PgLogicalState(p) => list.connection(&p.connection),
        Action::MssqlAgSynchronized(p) => list.group(&p.connection, &p.replicas),
        Action::MssqlAgRole(p) => list.group(&p.connection, &p.replicas),
        Action::MssqlAgSample(p) => list.group(&p.connection, &p.replicas),
        Action::MssqlAgFailover(p) => list.group(&p.connection, &p.replicas),
        Action::MssqlAgForceFailover(p) => list.group(&p.connection, &p.replicas),
        Action::MssqlAgResume(p) => list.group(&p.connection, &p.replicas),
        Action::MssqlAgSuspend(p) => list.group(&p.connection, &p.replicas),
        Action::MssqlAgSetMode(p) => list.group(&p.connection, &p.replicas),
        Action::MssqlAgAdd(p) => list.group(&p.connection, &p.replicas),
        Action::MssqlAgJoin(p) => list.group(&p.connection, &p.replicas),
        Action::MssqlAgLeave(p) => list.group(&p.connection, &p.replicas),
        Action::MssqlBackup(p) => list.database(&p.connection, &p.database),
        Action::MssqlRestore(p) => list.database(&p.connection, &p.database),
        Action::MssqlKillConnections(p) => list.database(&p.connection, &p.database),
        Action::MssqlLogShippingState(p) => list.database(&p.connection, &p.database),
        Action::MssqlLogShippingRemove(p) => list.database(&p.connection, &p.database),
        Action::MssqlLogShippingCopy(p) => {
            list.database(&p.connection, &p.database);
            list.path(&p.source);
            list.path(&p.destination);
        }
        Action::MssqlLogShippingApply(p) => {
            list.database(&p.connection, &p.database);
            list.path(&p.directory);
        }
        Action::MssqlLogShippingRecover(p) => list.database(&p.connection, &p.database),
        Action::MssqlLogShippingPrimary(p) => list.database(&p.connection, &p.database),
        Action::MssqlLogShippingSecondary(p) => list.database(&p.connection, &p.database),
        // Probing a port or URL needs no permission on this host, but the CA file is read.
        Action::WaitTcp(_) => {}
        Action::WaitHttp(p) => {
            // Headers can carry a secret or a login, so they may be sent only to listed URLs.
            list.0.extend((!p.headers.is_empty()).then(|| PolicyRequirement::Url(p.url.clone())));
            p.headers.values().for_each(|text| list.text(text));
            p.ca_file.iter().for_each(|path| list.path(path));
        }
        Action::WaitLog(p) => {
            p.path.iter().for_each(|path| list.path(path));
            list.0.extend(p.unit.clone().map(PolicyRequirement::Service));
        }
        Action::WaitUntil(p) => list.check(&p.check()),
        Action::WaitPause(_) => {}
    }
    list.0
}

#[derive(Default)]
struct PolicyRequirementList(Vec<PolicyRequirement>);

impl PolicyRequirementList {
    fn service(&mut self, name: &str, manager: &ServiceManagerSpec, ready: Option<&ServiceReadiness>) {
        self.0.push(PolicyRequirement::Service(name.to_owned()));
        if let ServiceManagerSpec::Commands { start, stop, status } = manager {
            [start, stop, status].into_iter().for_each(|command| self.command(command));
        }
        match ready.and_then(|ready| ready.probe.as_ref()) {
            Some(ReadinessProbe::Command(command)) => self.command(command),
            Some(ReadinessProbe::Http(page)) => page.ca_file.iter().for_each(|path| self.path(path)),
            Some(ReadinessProbe::Tcp(_)) | None => {}
        }
        let others = ready.into_iter().flat_map(|ready| &ready.services);
        self.0.extend(others.map(|name| PolicyRequirement::Service(name.clone())));
    }
    fn path(&mut self, path: &str) {
        self.0.push(PolicyRequirement::Path(path.to_owned()));
    }
    fn text(&mut self, text: &TextWithSecrets) {
        if let TextWithSecrets::Pieces { pieces } = text {
            let secrets = pieces.iter().filter_map(|piece| match piece {
                TextSegment::Secret(name) => Some(PolicyRequirement::Secret(name.clone())),
                TextSegment::Text(_) => None,
            });
            self.0.extend(secrets);
        }
    }
    fn program(&mut self, argv: &[String]) {
        self.0.push(PolicyRequirement::Program(argv.first().cloned().unwrap_or_default()));
    }
    fn command(&mut self, command: &CommandSpec) {
        self.program(&command.argv);
        command.user.iter().for_each(|user| self.0.push(PolicyRequirement::User(user.clone())));
        self.0.extend(
            command.environment.iter().filter_map(|(name, text)| variable(name, text, command.user.as_deref())),
        );
        command.environment.values().for_each(|text| self.text(text));
        let program = command.argv.first().cloned().unwrap_or_default();
        self.0.extend(command.directory.clone().map(|directory| PolicyRequirement::Directory { directory, program }));
    }
    fn check(&mut self, check: &ExecCheckParams) {
        self.command(&check.command());
        check.stdin.iter().for_each(|text| self.text(text));
    }
    /// Adds the policy requirement for the program in a process selector. If the selector names no program, nothing is
    /// added. The action then checks each matching process against the policy before it stops any of them.
    fn selector(&mut self, selector: &ProcessSelector) {
        self.0.extend(selector.program.clone().map(PolicyRequirement::Process));
    }
    fn database_on(&mut self, connection: &Connection, database: &str) {
        let (host, database) = (connection.host.clone(), database.to_owned());
        self.0.push(match connection.instance_name.clone() {
            Some(instance) => PolicyRequirement::InstanceDatabase { host, instance, database },
            None => PolicyRequirement::Database { host, port: connection.port(), database },
        });
    }
    fn connection(&mut self, connection: &Connection) {
        self.database_on(connection, &connection.database);
        if connection.uses_agent_account() {
            self.0.push(PolicyRequirement::WindowsAuthHost(connection.host.clone()));
        }
        connection.password.iter().for_each(|text| self.text(text));
        connection.ca_file.iter().for_each(|path| self.path(path));
    }
    /// Adds the policy requirements for connecting to every SQL Server instance of an availability group, because the
    /// action may send statements to any of them.
    fn group(&mut self, connection: &Connection, replicas: &[Connection]) {
        self.connection(connection);
        replicas.iter().for_each(|replica| self.connection(replica));
    }
    /// Adds requirements for the connection and for the database that the action operates on.
    fn database(&mut self, connection: &Connection, database: &str) {
        self.connection(connection);
        if database != connection.database {
            self.database_on(connection, database);
        }
    }
    fn postgres(&mut self, server: &PgServer) {
        self.0.push(PolicyRequirement::Postgres(server.name().to_owned()));
        // A custom PostgreSQL installation can specify any system service, so the policy must allow that service too. A
        // Debian-style PostgreSQL cluster needs no such check, because its service name is derived from the cluster
        // name.
        if let PgServer::Installation(own) = server {
            self.0.push(PolicyRequirement::Service(own.service.clone()));
        }
    }
    fn servers(&mut self, servers: &[Option<&SlonyServer>], databases: &[String]) {
        for server in servers.iter().copied().flatten() {
            for database in databases {
                self.0.push(PolicyRequirement::Database {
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

    #[test]
    fn exec_requirements_include_programs_users_paths_and_secrets() {
        let params = json!({
            "argv": ["/bin/do", "x"], "user": "postgres", "creates": "/srv/done",
            "environment": { "P": { "pieces": [{ "text": "a" }, { "secret": "fdb" }] } },
            "unless": { "argv": ["/bin/test"] },
        });
        let action = Action::parse("exec.run", &params).expect("an action");
        let expected = [
            PolicyRequirement::Program("/bin/do".into()),
            PolicyRequirement::User("postgres".into()),
            PolicyRequirement::Secret("fdb".into()),
            PolicyRequirement::Program("/bin/test".into()),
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
        let mut expected = vec![PolicyRequirement::Program("/bin/do".into())];
        let seen = ["BASH_ENV", "BASH_FUNC_ls%%", "ENV", "LD_PRELOAD", "PATH", "PERL5OPT", "PYTHONPATH"];
        expected.extend(seen.map(|name| PolicyRequirement::Variable(name.to_owned())));
        expected.push(PolicyRequirement::Directory { directory: "/srv".into(), program: "/bin/do".into() });
        for name in ["exec.run", "exec.check", "wait.until"] {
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
            PolicyRequirement::Program("/bin/do".into()),
            PolicyRequirement::User("app".into()),
            search_path,
            PolicyRequirement::Variable("PATH".into()),
            PolicyRequirement::Secret("folders".into()),
        ];
        assert_eq!(policy_requirements(&Action::parse("exec.run", &params).expect("an action")), expected);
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
