//! Finds a PostgreSQL server's data directory and programs on this host.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use baton_agent_host::system::{
    blocking::{self, BlockingCallHandle},
    ownership, users,
};
use baton_model::{action::pg::PgServer, outcome::Fault};

use super::{DEBIAN_CONFIG_ROOT, LocalPgServer, OPTIONS_FILE, settings};

/// Directories where packages install the programs of a specific version.
const VERSIONED_BIN_DIRECTORIES: [&str; 3] = ["/usr/lib/postgresql/{}/bin", "/usr/pgsql-{}/bin", "/usr/edb/as{}/bin"];
/// Program directories of hosts with a single PostgreSQL version.
const DEFAULT_BIN_DIRECTORIES: [&str; 2] = ["/usr/local/pgsql/bin", "/usr/bin"];
/// The oldest supported PostgreSQL major version. It is the first in which a standby can change its upstream without a
/// restart.
const MIN_SUPPORTED_VERSION: u32 = 13;

impl LocalPgServer {
    /// Finds the server by its files.
    pub async fn find(server_spec: &PgServer, io_timeout: Duration) -> Result<Self, Fault> {
        let wanted = server_spec.clone();
        let found =
            blocking::run_blocking_call(io_timeout, move |call: &BlockingCallHandle| find(&wanted, call)).await?;
        let server = found.map_err(|reason| {
            let message = format!("PostgreSQL server {} was not found on this host: {reason}", server_spec.name());
            Fault::new(
                btn::PG_SERVER_MISSING,
                message,
                "Set server to a cluster name as pg_lsclusters shows it (such as 15/main), or to a map with \
                 the keys \"data\" (the data directory) and \"service\". If a standby's data directory is empty, \
                 fill it with \"pg_basebackup -R\".",
            )
        })?;
        if server.version < MIN_SUPPORTED_VERSION {
            let Self { name, version, .. } = &server;
            let message = format!(
                "server {name} runs PostgreSQL {version}, but pg.* actions require {MIN_SUPPORTED_VERSION} or later"
            );
            let remedy = "Upgrade it with pg_upgrade. Until then, use a runbook with your own commands (exec.run).";
            return Err(Fault::new(btn::PG_SERVER_MISSING, message, remedy));
        }
        Ok(server)
    }

    /// Finds a server whose data directory may be empty. Its `version` is 0.
    pub async fn find_directory(server_spec: &PgServer, io_timeout: Duration) -> Result<Self, Fault> {
        let wanted = server_spec.clone();
        let found = blocking::run_blocking_call(io_timeout, move |call| find_directory(&wanted, call)).await?;
        found.map_err(|reason| {
            let message = format!("PostgreSQL server {} has no data directory: {reason}", server_spec.name());
            Fault::new(btn::PG_SERVER_MISSING, message, "Create it for the server's user, with mode 0700.")
        })
    }

    /// The path of one of the server's programs. If `bin_dir` lacks it, it is in a usual directory of the server's
    /// version, or on the agent's `PATH`.
    pub fn program(&self, name: &str) -> Result<String, Fault> {
        let version = self.version.to_string();
        let versioned = VERSIONED_BIN_DIRECTORIES.iter().map(|pattern| pattern.replace("{}", &version));
        let search_path = std::env::var("PATH").unwrap_or_default();
        let searched = search_path.split(':').filter(|directory| directory.starts_with('/'));
        let mut others: Vec<String> = DEFAULT_BIN_DIRECTORIES.into_iter().chain(searched).map(str::to_owned).collect();
        // A directory with a server comes first: Debian's /usr/bin has only wrappers for the packaged versions.
        others.sort_by_key(|directory| !Path::new(directory).join("postgres").is_file());
        let own = self.bin_dir.iter().map(|directory| directory.display().to_string());
        let mut paths = own.chain(versioned).chain(others).map(|directory| format!("{directory}/{name}"));
        paths.find(|path| Path::new(path).is_file()).ok_or_else(|| {
            let message = format!("program {name} of PostgreSQL {version} was not found on this host");
            let remedy = "Install the package that provides it, such as postgresql-client, or add its directory to \
                          the agent's PATH.";
            Fault::new(btn::PG_SERVER_MISSING, message, remedy)
        })
    }
}

fn describe_error(path: &Path, error: io::Error) -> String {
    format!("{}: {error}", path.display())
}

fn find(server_spec: &PgServer, call: &BlockingCallHandle) -> Result<LocalPgServer, String> {
    let server = find_directory(server_spec, call)?;
    let file = server.data.join("PG_VERSION");
    let text = fs::read_to_string(&file).map_err(|error| describe_error(&file, error))?;
    let version = text.trim().split('.').next().and_then(|major| major.parse().ok());
    let version = version.ok_or_else(|| format!("{} contains an invalid version: {text:?}", file.display()))?;
    Ok(LocalPgServer { version, ..server })
}

/// The server's data directory according to the group file or Debian's configuration. It may not exist.
pub(super) fn configured_directory(server_spec: &PgServer, call: &BlockingCallHandle) -> Result<PathBuf, String> {
    let name = match server_spec {
        PgServer::Installation(own) => return Ok(PathBuf::from(&own.data)),
        PgServer::Cluster(name) => name,
    };
    let (version, cluster) =
        name.split_once('/').ok_or("the name is not in the form VERSION/CLUSTER, such as 15/main")?;
    if [version, cluster].iter().any(|part| part.is_empty() || part.starts_with('.') || part.contains('/')) {
        return Err("the name is not in the form VERSION/CLUSTER, such as 15/main".to_owned());
    }

    let file = Path::new(DEBIAN_CONFIG_ROOT).join(name).join("postgresql.conf");
    call.enter(&file).map_err(|error| describe_error(&file, error))?;
    let text = fs::read_to_string(&file).map_err(|error| describe_error(&file, error))?;
    let data = settings::value_of(&text, "data_directory");
    Ok(PathBuf::from(data.unwrap_or_else(|| format!("/var/lib/postgresql/{name}"))))
}

fn find_directory(server_spec: &PgServer, call: &BlockingCallHandle) -> Result<LocalPgServer, String> {
    let name = server_spec.name().to_owned();
    let data = configured_directory(server_spec, call)?;
    if !data.is_absolute() {
        return Err(format!("{} is not an absolute path", data.display()));
    }
    let file = data.join("PG_VERSION");
    call.enter(&file).map_err(|error| describe_error(&file, error))?;
    let data = data.canonicalize().map_err(|error| describe_error(&data, error))?;
    let metadata = data.metadata().map_err(|error| describe_error(&data, error))?;
    let (uid, gid) = ownership::of(&metadata);
    // The file has the program's path, and then each argument in quotes.
    let command_line = fs::read_to_string(data.join(OPTIONS_FILE)).unwrap_or_default();
    let program = command_line.split(" \"").next().map(Path::new).filter(|program| program.is_absolute());
    let bin_dir = program.and_then(Path::parent).map(Path::to_owned);
    let (service, owner) = (server_spec.service(), users::display_name(uid));
    Ok(LocalPgServer { name, data, service, version: 0, owner, bin_dir, uid, gid })
}
