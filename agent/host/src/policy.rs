//! The agent's local policy, which lists what the agent may access on this host. Anything not listed is denied.
//!
//! The policy is the last check before every change to the host, and before every health probe.
//! Only the host's administrator can change the policy; it cannot be changed over the network.

use std::{
    io,
    path::{Path, PathBuf},
};

use baton_model::{
    action::{dns::normalize_dns_name, virtual_ip::CidrAddress},
    outcome::Fault,
    policy::{CommandLine, CommandPattern},
};
use baton_platform::{
    config::{ConfigError, ConfigSource},
    os,
};
use glob::Pattern;
use serde::Deserialize;

use crate::system::{
    paths::{self, NAME_MATCH_OPTIONS, PATH_MATCH_OPTIONS, is_ancestor, is_normal},
    real_path::{PathAccessHook, allow_any_path, real_path},
    users,
};

mod commands;
mod directory;
mod lint;
mod search_paths;
mod nonblocking;
mod urls;

pub use baton_model::policy::{PolicyRequirement, policy_requirements};

/// The contents of the policy file. List entries are glob patterns (`*`, `?`, `[...]`). In lists of files, `*`
/// matches within one directory, while `**` also matches subdirectories.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PolicyFile {
    /// Names of services.
    pub services: Vec<String>,
    /// Files that may be read and changed.
    pub paths: Vec<String>,
    /// Whole command lines that may be run. These entries are not glob patterns: see [`CommandPattern`].
    pub commands: Vec<CommandLine>,
    /// Programs that may be run with any arguments, and whose processes may be stopped.
    pub programs: Vec<String>,
    /// Programs whose processes may be stopped.
    pub processes: Vec<String>,
    /// The databases that may be accessed, each as a name on any server (`fdb`) or on one server (`HOST:PORT/fdb`).
    pub databases: Vec<String>,
    /// SQL Server hosts that the agent may log in to with its own Windows account.
    pub windows_auth_hosts: Vec<String>,
    /// Users other than the agent's own that programs may run as.
    pub users: Vec<String>,
    /// Names of secrets.
    pub secrets: Vec<String>,
    /// Sensitive environment variables, such as `BASH_ENV`, that may be passed to programs. A variable is sensitive if
    /// it affects which code a program runs. Entries are exact names, not patterns.
    pub environment: Vec<String>,
    /// PowerShell cmdlets. The shell itself must also be allowed.
    pub cmdlets: Vec<String>,
    /// DNS names whose records may be changed. Case and a final dot are ignored.
    pub dns_names: Vec<String>,
    /// URLs that requests may be sent to. These entries are not glob patterns: see `policy/urls.rs`.
    pub urls: Vec<String>,
    /// Services whose systemd units the agent may modify by adding a start condition. With that condition, a unit
    /// starts only when the agent permits it.
    pub start_conditions: Vec<String>,
    /// PostgreSQL servers that may be stopped, started, promoted and overwritten: `15/main`, or a data directory.
    pub postgres: Vec<String>,
    /// IP addresses that may be assigned to this host and removed from it. A prefix length is ignored.
    pub virtual_ips: Vec<String>,
    /// Before 0.6.0, a policy applied to probes only with `probes = true`.
    pub probes: Option<bool>,
    /// Whether admins may inspect this host with `baton init`.
    pub discovery: bool,
}

/// The agent's local access policy, parsed from the policy file.
#[derive(Debug, Clone, Default)]
pub struct Policy {
    file: PathBuf,
    services: Vec<Pattern>,
    paths: Vec<Pattern>,
    /// The allowed working directories, derived from `paths`. For example, the entry `/srv/app/*` also allows
    /// `/srv/app`.
    directories: Vec<Pattern>,
    commands: Vec<CommandPattern>,
    programs: Vec<Pattern>,
    /// The entries of both `programs` and `processes`.
    processes: Vec<Pattern>,
    databases: Vec<Pattern>,
    windows_auth_hosts: Vec<Pattern>,
    users: Vec<Pattern>,
    secrets: Vec<Pattern>,
    environment: Vec<String>,
    cmdlets: Vec<Pattern>,
    dns_names: Vec<Pattern>,
    urls: Vec<urls::UrlPattern>,
    start_conditions: Vec<Pattern>,
    postgres: Vec<Pattern>,
    virtual_ips: Vec<Pattern>,
    probes: bool,
    discovery: bool,
    warnings: Vec<String>,
}

/// Why a policy file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum PolicyError {
    #[error("BTN-0409 cannot read the policy file {}: {source}. {}", .path.display(), remedy(.source))]
    Read { path: PathBuf, source: io::Error },
    #[error("BTN-0409 invalid policy file {}: {reason}", .path.display())]
    Unusable { path: PathBuf, reason: String },
}

impl Policy {
    /// Reads the host's own file, and adds the permissions of each file in the directory next to it.
    pub fn load(path: &Path) -> Result<Self, PolicyError> {
        let source = ConfigSource::read(path).map_err(|error| match error {
            ConfigError::Read { path, source } => PolicyError::Read { path, source },
            error => PolicyError::Unusable { path: path.to_owned(), reason: error.reason() },
        })?;
        let mut policy = Self::from_source(path, &source)?;
        policy.add_directory(&path.with_extension("d"))?;
        Ok(policy)
    }

    /// Returns a policy that allows everything, for checks that an administrator runs with their own permissions.
    pub fn unlimited() -> Self {
        let all = |pattern: &str| vec![Pattern::new(pattern).expect("a pattern")];
        Self {
            services: all("*"),
            paths: all("**"),
            directories: all("**"),
            programs: all("**"),
            processes: all("**"),
            databases: all("*"),
            windows_auth_hosts: all("*"),
            users: all("*"),
            secrets: all("*"),
            cmdlets: all("*"),
            virtual_ips: all("*"),
            dns_names: all("*"),
            ..Self::default()
        }
    }

    /// Parses the text of the file at `path`.
    pub fn parse(path: &Path, text: &str) -> Result<Self, PolicyError> {
        Self::from_source(path, &ConfigSource::new(path, text))
    }

    fn from_source(path: &Path, source: &ConfigSource) -> Result<Self, PolicyError> {
        let unusable = |error: ConfigError| PolicyError::Unusable { path: path.to_owned(), reason: error.reason() };
        let file: PolicyFile = source.parse().map_err(unusable)?;
        let list = |key: &str, texts: &[String]| -> Result<Vec<Pattern>, PolicyError> {
            let pattern = |(number, text): (usize, &String)| {
                let wrong = |kind: String| unusable(source.invalid_value(&[key, &number.to_string()], kind));
                if matches!(key, "paths" | "programs" | "processes") && !paths::is_absolute(text) {
                    return Err(wrong(format!("{key}: {text:?} must begin with {}", paths::ABSOLUTE_PREFIX)));
                }
                Pattern::new(text).map_err(|error| wrong(format!("{key}: {text:?}: {error}")))
            };
            texts.iter().enumerate().map(pattern).collect()
        };
        let dns_names: Vec<String> = file.dns_names.iter().map(|name| normalize_dns_name(name)).collect();
        let virtual_ips: Vec<String> = file.virtual_ips.iter().map(|entry| CidrAddress::policy_entry(entry)).collect();
        let url_pattern = |(number, entry): (usize, &String)| {
            urls::UrlPattern::parse(entry).map_err(|reason| {
                unusable(source.invalid_value(&["urls", &number.to_string()], format!("urls: {entry:?} {reason}")))
            })
        };
        let command_pattern = |(number, entry): (usize, &CommandLine)| {
            commands::parse_entry(entry).map_err(|reason| {
                unusable(source.invalid_value(&["commands", &number.to_string()], format!("commands: {reason}")))
            })
        };
        let programs = list("programs", &file.programs)?;
        Ok(Self {
            warnings: lint::lint_policy(&file, source),
            file: path.to_owned(),
            services: list("services", &file.services)?,
            paths: list("paths", &file.paths)?,
            directories: directories(&file.paths),
            commands: file.commands.iter().enumerate().map(command_pattern).collect::<Result<_, _>>()?,
            processes: [programs.clone(), list("processes", &file.processes)?].concat(),
            programs,
            databases: list("databases", &file.databases)?,
            windows_auth_hosts: list("windows_auth_hosts", &file.windows_auth_hosts)?,
            users: list("users", &file.users)?,
            secrets: list("secrets", &file.secrets)?,
            environment: file.environment,
            cmdlets: list("cmdlets", &file.cmdlets)?,
            dns_names: list("dns_names", &dns_names)?,
            urls: file.urls.iter().enumerate().map(url_pattern).collect::<Result<_, _>>()?,
            start_conditions: list("start_conditions", &file.start_conditions)?,
            postgres: list("postgres", &file.postgres)?,
            virtual_ips: list("virtual_ips", &virtual_ips)?,
            probes: file.probes == Some(true),
            discovery: file.discovery,
        })
    }

    /// Returns warnings about entries that allow less, or more, than they appear to.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Whether the file sets `probes = true`, so that agents before 0.6.0 apply it to probes too.
    pub fn sets_probes(&self) -> bool {
        self.probes
    }

    /// Checks that everything an action will access is allowed. A path check may hang, so threads that must not block
    /// use [`Policy::check_with_timeout`] and [`Policy::check_path_with_timeout`].
    pub fn check(&self, needs: &[PolicyRequirement]) -> Result<(), Fault> {
        self.check_with_hook(needs, &allow_any_path)
    }
    /// Like [`Policy::check`], but calls `enter` with each path before accessing it.
    pub fn check_with_hook(&self, needs: &[PolicyRequirement], enter: PathAccessHook<'_>) -> Result<(), Fault> {
        needs.iter().try_for_each(|need| match need {
            PolicyRequirement::Service(name) => self.check_service(name),
            PolicyRequirement::Path(path) => self.check_path_with_hook(path, enter).map(drop),
            PolicyRequirement::Command(command) => self.check_command_with_hook(command, enter),
            PolicyRequirement::Process(program) => self.check_process_with_hook(program, enter),
            PolicyRequirement::Database { host, port, database } => self.check_database(host, *port, database),
            PolicyRequirement::InstanceDatabase { host, instance, database } => {
                self.check_database_on(&format!("{host}\\{instance}"), database)
            }
            PolicyRequirement::WindowsAuthHost(host) => {
                let kind = "agent's Windows account to log in to";
                self.check_name(btn::WINDOWS_ACCOUNT_DENIED, kind, "windows_auth_hosts", &self.windows_auth_hosts, host)
            }
            PolicyRequirement::User(user) => self.check_user(user),
            PolicyRequirement::Secret(name) => self.check_secret(name),
            PolicyRequirement::Variable(name) => self.check_variable(name),
            PolicyRequirement::WindowsVariable(name) if paths::affects_code_loading(name) => self.check_variable(name),
            PolicyRequirement::WindowsVariable(_) => Ok(()),
            PolicyRequirement::SearchPath { variable, value, user } => {
                self.check_directories_with_hook(variable, value, user.as_deref(), enter)
            }
            PolicyRequirement::Directory { directory, program } => {
                self.check_directory_with_hook(directory, program, enter)
            }
            PolicyRequirement::Cmdlet(name) => self.check_cmdlet(name),
            PolicyRequirement::Url(url) => self.check_url(url),
            PolicyRequirement::DnsName(name) => self.check_dns_name(name),
            PolicyRequirement::Postgres(server) => self.check_postgres(server),
            PolicyRequirement::VirtualIp(ip) => self.check_virtual_ip(ip),
        })
    }

    pub fn check_service(&self, name: &str) -> Result<(), Fault> {
        self.check_name(btn::SERVICE_DENIED, "service", "services", &self.services, name)
    }
    /// Checks that the policy allows a path, and returns its canonical form with all symlinks resolved. The caller must
    /// use the returned path, because that is the one that was checked.
    pub fn check_path(&self, path: &str) -> Result<PathBuf, Fault> {
        self.check_path_with_hook(path, &allow_any_path)
    }
    /// Checks a path like [`Policy::check_path`], but calls `enter` with each path before accessing it.
    pub fn check_path_with_hook(&self, path: &str, enter: PathAccessHook<'_>) -> Result<PathBuf, Fault> {
        self.resolve_and_check(btn::PATH_DENIED, "path", "paths", &self.paths, path, enter)
    }
    /// Checks that a program may be run in any way, and returns its real path. A symlinked program may be listed by its own path
    /// or by its target, because distributions install programs through such links.
    pub fn check_program(&self, program: &str) -> Result<PathBuf, Fault> {
        self.check_program_with_hook(program, &allow_any_path)
    }
    fn check_program_with_hook(&self, program: &str, enter: PathAccessHook<'_>) -> Result<PathBuf, Fault> {
        if lists_program(&self.programs, program) {
            return Ok(PathBuf::from(program));
        }
        self.resolve_and_check(btn::PROGRAM_DENIED, "program", "programs", &self.programs, program, enter)
    }
    /// Checks that a program may be started in this working directory. The directory is allowed if the program is in it
    /// or in one of its subdirectories. Otherwise the policy's `paths` list must allow it.
    fn check_directory_with_hook(
        &self,
        directory: &str,
        program: &str,
        enter: PathAccessHook<'_>,
    ) -> Result<(), Fault> {
        if is_ancestor(directory, program) {
            return Ok(());
        }
        self.resolve_and_check(btn::PATH_DENIED, "directory", "paths", &self.directories, directory, enter).map(drop)
    }
    /// Checks that processes of this program may be searched for or stopped.
    ///
    /// `program` is a path or a bare file name. A bare name is allowed only if a policy entry ends with that exact
    /// name. An entry such as `/opt/app/*` is not enough, because a bare name also matches programs in other
    /// directories.
    pub fn check_process(&self, program: &str) -> Result<(), Fault> {
        self.check_process_with_hook(program, &allow_any_path)
    }
    fn check_process_with_hook(&self, program: &str, enter: PathAccessHook<'_>) -> Result<(), Fault> {
        if paths::has_directory(program) {
            if lists_program(&self.processes, program) {
                return Ok(());
            }
            let listed = &self.processes;
            return self
                .resolve_and_check(btn::PROGRAM_DENIED, "program", "processes", listed, program, enter)
                .map(drop);
        }
        let named = |pattern: &Pattern| {
            let last = paths::program_name(paths::last_component(pattern.as_str()));
            let is_named = |last: Pattern| last.matches_with(paths::program_name(program), NAME_MATCH_OPTIONS);
            is_literal(last) && Pattern::new(last).is_ok_and(is_named)
        };
        if self.processes.iter().any(named) {
            Ok(())
        } else {
            // Suggest a full path in the remedy, because a bare program name is not a valid policy entry.
            let example = format!("{}{}", paths::EXAMPLE_PROGRAM_DIRECTORY, Pattern::escape(program));
            let mut fault = self.denial(btn::PROGRAM_DENIED, "program", "processes", program);
            fault.remedy = format!(
                "The host's administrator can allow it in {}, by adding the full path of each program with \
                 that name (for example, processes = [{example:?}]). The administrator then {}.",
                self.file.display(),
                os::RELOAD_HINT
            );
            Err(fault)
        }
    }
    /// Checks that a process with this executable may be stopped. `executable` is the resolved path that the kernel
    /// reports, so it is also allowed if the policy lists a symlink to it. `enter` is called with each path before it
    /// is accessed.
    pub fn check_executable_with_hook(&self, executable: &Path, enter: PathAccessHook<'_>) -> Result<(), Fault> {
        let listed = |pattern: &Pattern| pattern.matches_path_with(executable, PATH_MATCH_OPTIONS);
        let resolves_to_executable = |pattern: &Pattern| {
            is_literal(pattern.as_str())
                && real_path(Path::new(pattern.as_str()), enter)
                    .is_ok_and(|real| paths::is_same_path(&real, executable))
        };
        // Match the patterns first, because resolving symlinks needs disk access.
        if self.processes.iter().any(listed) || self.processes.iter().any(resolves_to_executable) {
            Ok(())
        } else {
            Err(self.denial(btn::PROGRAM_DENIED, "program", "processes", &executable.display().to_string()))
        }
    }
    pub fn check_database(&self, host: &str, port: u16, database: &str) -> Result<(), Fault> {
        self.check_database_on(&format!("{host}:{port}"), database)
    }
    fn check_database_on(&self, server: &str, database: &str) -> Result<(), Fault> {
        let whole = format!("{server}/{database}");
        let allowed = self.databases.iter().any(|pattern| {
            let value = if pattern.as_str().contains('/') { whole.as_str() } else { database };
            pattern.matches_with(value, NAME_MATCH_OPTIONS)
        });
        if allowed { Ok(()) } else { Err(self.denial(btn::DATABASE_DENIED, "database", "databases", &whole)) }
    }
    /// Checks that programs may run as this user. The agent's own user is always allowed, because programs run as that
    /// user by default.
    pub fn check_user(&self, user: &str) -> Result<(), Fault> {
        if users::is_agent_user(user) {
            return Ok(());
        }
        self.check_name(btn::USER_DENIED, "user", "users", &self.users, user)
    }
    pub fn check_secret(&self, name: &str) -> Result<(), Fault> {
        self.check_name(btn::SECRET_DENIED, "secret", "secrets", &self.secrets, name)
    }
    /// Checks that a program may receive this environment variable, which affects which code it runs.
    pub fn check_variable(&self, name: &str) -> Result<(), Fault> {
        if self.environment.iter().any(|listed| listed == name) {
            return Ok(());
        }
        let mut fault = self.denial(btn::VARIABLE_DENIED, "variable", "environment", name);
        fault.message.push_str(" in a program's environment: this variable affects which code runs");
        Err(fault)
    }
    pub fn check_cmdlet(&self, name: &str) -> Result<(), Fault> {
        self.check_name(btn::CMDLET_DENIED, "cmdlet", "cmdlets", &self.cmdlets, name)
    }
    /// Checks that the records of a DNS name may be changed. `name` is in lower case and has no final dot.
    pub fn check_dns_name(&self, name: &str) -> Result<(), Fault> {
        self.check_name(btn::DNS_NAME_DENIED, "DNS name", "dns_names", &self.dns_names, name)
    }
    /// Checks that the policy allows this PostgreSQL server. `server` is the name as written in the step.
    pub fn check_postgres(&self, server: &str) -> Result<(), Fault> {
        self.check_name(btn::PG_SERVER_DENIED, "PostgreSQL server", "postgres", &self.postgres, server)
    }
    pub fn check_virtual_ip(&self, ip: &str) -> Result<(), Fault> {
        self.check_name(btn::VIRTUAL_IP_DENIED, "virtual IP", "virtual_ips", &self.virtual_ips, ip)
    }
    /// Checks that the agent may report this host's address and PostgreSQL servers to `baton init`.
    pub fn check_discovery(&self) -> Result<(), Fault> {
        if self.discovery {
            return Ok(());
        }
        let remedy = format!(
            "To allow it, the host's administrator edits {} to add discovery = true and {}.",
            self.file.display(),
            os::RELOAD_HINT
        );
        Err(Fault::new(btn::DISCOVERY_DENIED, "this host's policy does not allow discovery", remedy))
    }
    /// Checks that the agent may add a start condition to this service's systemd units. With that condition, a unit
    /// starts only when the agent permits it. `service` uses the same form of name as the policy's `services` list.
    pub fn check_start_condition(&self, service: &str) -> Result<(), Fault> {
        self.check_name(
            btn::START_CONDITION_DENIED,
            "start condition for the service",
            "start_conditions",
            &self.start_conditions,
            service,
        )
    }

    fn check_name(&self, code: &str, kind: &str, key: &str, patterns: &[Pattern], value: &str) -> Result<(), Fault> {
        let allowed = patterns.iter().any(|pattern| pattern.matches_with(value, NAME_MATCH_OPTIONS));
        if allowed { Ok(()) } else { Err(self.denial(code, kind, key, value)) }
    }

    fn resolve_and_check(
        &self,
        code: &str,
        kind: &str,
        key: &str,
        patterns: &[Pattern],
        value: &str,
        enter: PathAccessHook<'_>,
    ) -> Result<PathBuf, Fault> {
        let path = Path::new(value);
        if !is_normal(path) {
            let message = format!("the {kind} {value:?} must be absolute and must not contain \"..\"");
            return Err(Fault::new(btn::PATH_UNCHECKED, message, "Correct the runbook."));
        }
        let real = real_path(path, enter).map_err(|error| {
            Fault::new(btn::PATH_UNCHECKED, format!("cannot resolve the {kind} {value:?}: {error}"), "")
        })?;
        if patterns.iter().any(|pattern| pattern.matches_path_with(&real, PATH_MATCH_OPTIONS)) {
            Ok(real)
        } else if real == path {
            Err(self.denial(code, kind, key, value))
        } else {
            let mut fault = self.denial(code, kind, key, &real.display().to_string());
            fault.message = format!("{} (resolved from {value})", fault.message);
            Err(fault)
        }
    }

    fn denial(&self, code: &str, kind: &str, key: &str, value: &str) -> Fault {
        Fault::new(
            code,
            format!("this host's policy does not allow the {kind} {value:?}"),
            format!(
                "To allow it, the host's administrator edits {} to add {key} = [{:?}] and {}.",
                self.file.display(),
                Pattern::escape(value),
                os::RELOAD_HINT
            ),
        )
    }
}

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::NotFound => "Create it; an empty file allows nothing",
        _ => "Check that it is a file that the agent's user can read",
    }
}

/// Returns the directory patterns that `paths` allows: each entry itself and, for an entry such as `/srv/app/*` or
/// `/srv/app/**`, also its directory.
fn directories(paths: &[String]) -> Vec<Pattern> {
    let opened = paths.iter().filter_map(|path| paths::wildcard_directory(path));
    paths.iter().map(String::as_str).chain(opened).filter_map(|path| Pattern::new(path).ok()).collect()
}

/// Whether a list has this program's path, without resolving symlinks. `.` components are removed first, so
/// `/opt/./start` is treated as `/opt/start`.
fn lists_program(patterns: &[Pattern], program: &str) -> bool {
    let path: PathBuf = Path::new(program).components().collect();
    is_normal(&path) && patterns.iter().any(|pattern| pattern.matches_path_with(&path, PATH_MATCH_OPTIONS))
}

fn is_literal(pattern: &str) -> bool {
    !pattern.contains(['*', '?', '['])
}

#[cfg(test)]
mod tests;
