//! Derives the policy entries that an action needs: for its declared requirements, and for the resources that it checks
//! while it runs.

use baton_model::{
    action::Action,
    policy::{CommandLine, PolicyRequirement, PolicyRequirements, RunTimeRequirement},
};
use baton_planner::policy::has_placeholder;

/// A list in the policy file, in the order in which the lists are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PolicyKey {
    Services,
    StartConditions,
    Postgres,
    Databases,
    WindowsAuthHosts,
    Processes,
    Commands,
    Cmdlets,
    Users,
    Environment,
    Paths,
    VirtualIps,
    DnsNames,
    Urls,
    Secrets,
}

impl PolicyKey {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Services => "services",
            Self::StartConditions => "start_conditions",
            Self::Postgres => "postgres",
            Self::Databases => "databases",
            Self::WindowsAuthHosts => "windows_auth_hosts",
            Self::Processes => "processes",
            Self::Commands => "commands",
            Self::Cmdlets => "cmdlets",
            Self::Users => "users",
            Self::Environment => "environment",
            Self::Paths => "paths",
            Self::VirtualIps => "virtual_ips",
            Self::DnsNames => "dns_names",
            Self::Urls => "urls",
            Self::Secrets => "secrets",
        }
    }
}

/// One thing that a host's policy must allow. Some depend on the host's operating system or on its other permissions.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Permission {
    /// A value that is matched literally.
    Literal(PolicyKey, String),
    Command(CommandLine),
    /// A glob pattern of files.
    FilePattern(String),
    /// A directory and the files in it.
    Directory(String),
    /// Like `Directory`, but named by a database server that may run on another machine.
    ServerDirectory(String),
    /// The processes of a program with this file name, in any directory.
    ProcessName(String),
    /// The processes of a selector that names no program.
    UnnamedProcesses,
    /// A database whose port is known only during a run.
    DatabaseOnUnknownPort {
        host: String,
        database: String,
    },
    WindowsVariable(String),
    SearchPath {
        variable: String,
        value: String,
        has_user: bool,
    },
}

pub(super) fn list_permissions(action: &Action) -> Vec<Permission> {
    let needs = PolicyRequirements::of(action);
    // A pattern is listed as a pattern, and not also as a literal path.
    let is_pattern = |path: &String| needs.at_run_time.contains(&RunTimeRequirement::FilePattern(path.clone()));
    let listed =
        needs.declared.into_iter().filter(|need| !matches!(need, PolicyRequirement::Path(path) if is_pattern(path)));
    let at_run_time = needs.at_run_time.iter().cloned().map(|need| match need {
        RunTimeRequirement::FilePattern(pattern) => Permission::FilePattern(pattern),
        RunTimeRequirement::Directory(path) => Permission::Directory(path),
        RunTimeRequirement::ServerDirectory(path) => Permission::ServerDirectory(path),
        RunTimeRequirement::Process(name) => Permission::ProcessName(name.to_owned()),
        RunTimeRequirement::UnnamedProcesses => Permission::UnnamedProcesses,
    });
    listed.filter_map(declared).chain(at_run_time).collect()
}

fn declared(requirement: PolicyRequirement) -> Option<Permission> {
    use Permission::Literal;
    Some(match requirement {
        PolicyRequirement::Service(name) => Literal(PolicyKey::Services, name),
        PolicyRequirement::Path(path) => Literal(PolicyKey::Paths, path),
        PolicyRequirement::Process(name) if !name.contains(['/', '\\']) && !has_placeholder(&name) => {
            Permission::ProcessName(name)
        }
        PolicyRequirement::Process(path) => Literal(PolicyKey::Processes, path),
        PolicyRequirement::Command(command) => Permission::Command(command),
        PolicyRequirement::Database { host, port: 0, database } => Permission::DatabaseOnUnknownPort { host, database },
        PolicyRequirement::Database { host, port, database } => {
            Literal(PolicyKey::Databases, format!("{host}:{port}/{database}"))
        }
        PolicyRequirement::InstanceDatabase { host, instance, database } => {
            Literal(PolicyKey::Databases, format!("{host}\\{instance}/{database}"))
        }
        PolicyRequirement::WindowsAuthHost(host) => Literal(PolicyKey::WindowsAuthHosts, host),
        PolicyRequirement::User(name) => Literal(PolicyKey::Users, name),
        PolicyRequirement::Secret(name) => Literal(PolicyKey::Secrets, name),
        PolicyRequirement::Variable(name) => Literal(PolicyKey::Environment, name),
        PolicyRequirement::WindowsVariable(name) => Permission::WindowsVariable(name),
        PolicyRequirement::SearchPath { variable, value, user } => {
            Permission::SearchPath { variable, value, has_user: user.is_some() }
        }
        PolicyRequirement::Directory { directory, program } if is_below(&program, &directory) => return None,
        PolicyRequirement::Directory { directory, .. } => Literal(PolicyKey::Paths, directory),
        PolicyRequirement::VirtualIp(address) => Literal(PolicyKey::VirtualIps, address),
        PolicyRequirement::DnsName(name) => Literal(PolicyKey::DnsNames, name),
        PolicyRequirement::Url(url) => Literal(PolicyKey::Urls, url),
        PolicyRequirement::Cmdlet(name) => Literal(PolicyKey::Cmdlets, name),
        PolicyRequirement::Postgres(server) => Literal(PolicyKey::Postgres, server),
    })
}

/// Whether `path` is inside `directory`. `std::path` would apply the rules of this machine, not those of the host.
pub(super) fn is_below(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory.trim_end_matches(['/', '\\'])).is_some_and(|rest| rest.starts_with(['/', '\\']))
}
