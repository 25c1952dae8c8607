//! Simulates the Horizon DaaS services `dtService`, `av-manager` and `diagnose`. Each runs as a hidden subcommand of
//! `baton-lab`.
//!
//! A simulated service depends on the databases as the real one does. Its health endpoint returns 200 only while it can
//! write to the database named in its configuration file. On every request, it reads that file, tries the listed hosts
//! in order, and uses the first that accepts a write. So if the file still names an old primary that has come back, the
//! service really writes to the wrong server.
//!
//! `/console` returns a redirect, like a web console.

use std::{
    fs,
    io::Write,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use futures::future::try_join_all;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    signal::unix::{SignalKind, signal},
    time::timeout,
};

use super::{
    appliance::{ApplianceDatabase, ApplianceService},
    postgres::PostgresEndpoint,
    properties,
};

/// The hidden subcommand: `baton-lab appliance-service ROOT NAME`.
pub const SUBCOMMAND: &str = "appliance-service";

/// How long a service waits for one database host before it tries the next. This is long enough not to mistake a busy
/// server for a dead one.
const HOST_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout for a whole HTTP request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a service until it is killed.
pub fn main(arguments: &[String]) -> ExitCode {
    let [root, name] = arguments else {
        eprintln!("usage: {SUBCOMMAND} ROOT NAME");
        return ExitCode::from(2);
    };
    let Some(service) = ApplianceService::named(name) else {
        eprintln!("{name}: no such service");
        return ExitCode::from(2);
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("build the tokio runtime");
    match runtime.block_on(serve(Path::new(root), service)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{name}: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn serve(root: &Path, service: ApplianceService) -> std::io::Result<()> {
    let address: Ipv4Addr = read_setting(root, "ADDRESS").and_then(|text| text.parse().ok()).ok_or_else(|| {
        std::io::Error::other(format!("{} does not set a valid ADDRESS", root.join("etc/appliance.sh").display()))
    })?;
    let listener = TcpListener::bind(SocketAddr::from((address, service.port()))).await?;
    // Log the start here, after binding the port, instead of in the init script. Only one process can bind the port, so
    // each start is logged exactly once, even if the init script fails.
    let mut terminated = signal(SignalKind::terminate())?;
    fs::write(root.join(format!("run/{}.pid", service.name())), format!("{}\n", std::process::id()))?;
    log_effect(root, service, "start")?;
    eprintln!("{} listens on {}", service.name(), listener.local_addr()?);
    loop {
        let (stream, _) = tokio::select! {
            accepted = listener.accept() => accepted?,
            _ = terminated.recv() => return log_effect(root, service, "stop"),
        };
        let root = root.to_owned();
        tokio::spawn(async move { timeout(RESPONSE_TIMEOUT, handle_request(stream, &root, service)).await });
    }
}

/// Appends a start or stop to the appliance's service event log, as the appliance's scripts do. A single write keeps
/// lines from interleaving.
fn log_effect(root: &Path, service: ApplianceService, verb: &str) -> std::io::Result<()> {
    let mut journal = fs::OpenOptions::new().append(true).create(true).open(root.join("var/effects.log"))?;
    let at = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%S%.3fZ");
    journal.write_all(format!("{at} {} {verb}\n", service.name()).as_bytes())
}

/// Reads a value from the appliance's settings file, which contains shell assignments.
fn read_setting(root: &Path, name: &str) -> Option<String> {
    let text = fs::read_to_string(root.join("etc/appliance.sh")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='))?;
    Some(line.trim_matches('\'').to_owned())
}

async fn handle_request(mut stream: TcpStream, root: &Path, service: ApplianceService) -> std::io::Result<()> {
    let mut request = Vec::new();
    let mut part = [0; 1024];
    while !request.windows(4).any(|end| end == b"\r\n\r\n") && request.len() < 16 * 1024 {
        match stream.read(&mut part).await? {
            0 => break,
            read => request.extend_from_slice(&part[..read]),
        }
    }
    // A request for `/console` gets a redirect, as it would from a real web console.
    let is_console = request.starts_with(b"GET /console ");
    let (status, body) = match check_health(root, service).await {
        Ok(_) if is_console => ("302 Found\r\nLocation: /login", String::new()),
        Ok(used) => ("200 OK", format!("{} writes to {}\n", service.name(), used.join(" and "))),
        Err(reason) => ("503 Service Unavailable", format!("{} cannot write: {reason}\n", service.name())),
    };
    let length = body.len();
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n"
    );
    stream.write_all((head + &body).as_bytes()).await?;
    stream.shutdown().await
}

/// Returns the databases that a service can write to now, as `ADDRESS/DATABASE`. If a database that it needs is not
/// writable, returns the reason.
async fn check_health(root: &Path, service: ApplianceService) -> Result<Vec<String>, String> {
    let password = fs::read_to_string(root.join("etc/database-password")).map_err(|error| error.to_string())?;
    let password = password.trim();
    // Check all required databases concurrently, as a real service's separate connection pools would.
    try_join_all(required_databases(root, service)?.into_iter().map(|candidates| first_writable(candidates, password)))
        .await
}

async fn first_writable(candidates: DatabaseServersToTry, password: &str) -> Result<String, String> {
    let mut refusals = Vec::new();
    for (address, database) in candidates {
        let endpoint = PostgresEndpoint { address, database, user: "desktone".into(), password: password.to_owned() };
        match timeout(HOST_TIMEOUT, super::verification::accepts_writes(&endpoint)).await {
            Ok(Ok(true)) => return Ok(format!("{address}/{}", endpoint.database)),
            Ok(Ok(false)) => refusals.push(format!("{address} refuses writes")),
            Ok(Err(error)) => refusals.push(error.to_string()),
            Err(_) => refusals.push(format!("{address} does not respond")),
        }
    }
    Err(refusals.join("; "))
}

type DatabaseServersToTry = Vec<(SocketAddr, String)>;

/// Returns the databases that a service needs, each with the servers to try in order.
fn required_databases(root: &Path, service: ApplianceService) -> Result<Vec<DatabaseServersToTry>, String> {
    let active = "usr/local/desktone/release/active";
    let avdb: PathBuf = root.join(active).join("avdb.properties");
    match service {
        ApplianceService::DtService => {
            Ok(vec![read_hosts(&root.join(active).join("conf/fdb.properties"), ApplianceDatabase::Fdb)?])
        }
        // Only tenant appliances have the App Volumes database (`avdb`), so check that its properties file exists.
        ApplianceService::AvManager if avdb.exists() => Ok(vec![read_hosts(&avdb, ApplianceDatabase::Avdb)?]),
        ApplianceService::AvManager => {
            Ok(vec![read_hosts(&root.join(active).join("conf/fdb.properties"), ApplianceDatabase::Fdb)?])
        }
        ApplianceService::Diagnose => {
            let path = root.join("usr/local/xmpms/diagnose/config/application.properties");
            let text = fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))?;
            let parse_url = |key: &str| {
                let address =
                    properties::value(&text, key).ok_or_else(|| format!("{} has no {key}", path.display()))?;
                let read = properties::parse_jdbc_url(&address)
                    .ok_or_else(|| format!("{key} is not a JDBC URL: {address}"))?;
                Ok(vec![read])
            };
            ["db.jdbc.url", "db.fdb.jdbc.url"].into_iter().map(parse_url).collect()
        }
    }
}

fn read_hosts(path: &Path, database: ApplianceDatabase) -> Result<DatabaseServersToTry, String> {
    let text = fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
    let invalid = |problem: &str| format!("{}: {problem}", path.display());
    let port: u16 =
        properties::value(&text, "db.port").and_then(|port| port.parse().ok()).ok_or_else(|| invalid("no db.port"))?;
    let hosts = properties::list(&text, "db.hosts");
    if hosts.is_empty() {
        return Err(invalid("no db.hosts"));
    }
    let parse_host = |host: String| {
        let address: Ipv4Addr = host.parse().map_err(|_| invalid(&format!("{host} is not an IPv4 address")))?;
        Ok((SocketAddr::from((address, port)), database.name().to_owned()))
    };
    hosts.into_iter().map(parse_host).collect()
}

/// Requests a service's health endpoint, and returns the status and body. Fails if the connection is refused or times
/// out.
pub async fn get_health(address: SocketAddr) -> std::io::Result<(u16, String)> {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(format!("GET / HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").as_bytes()).await?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await?;
        let status = text.split(' ').nth(1).and_then(|word| word.parse().ok());
        let status = status.ok_or_else(|| std::io::Error::other(format!("not HTTP: {text:?}")))?;
        let body = text.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        Ok((status, body.trim().to_owned()))
    };
    timeout(RESPONSE_TIMEOUT, exchange).await.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()))
}
