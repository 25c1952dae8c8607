//! Runs a simulated service as a process, through a hidden subcommand of `baton-lab`.
//!
//! The process writes its own pid file, and logs its own start and stop. Only one process can bind the service's port,
//! so each start is logged exactly once, even if the init script is killed or run twice.

use std::{
    fs,
    io::Write as _,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    signal::unix::{SignalKind, signal},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::service::{ServiceDependency, SimulatedServiceDefinition, SimulatedServiceKind};
use crate::{ports, site::web_server, sqlserver};

/// The hidden subcommand that runs a simulated service: `baton-lab machine-service ROOT NAME PART…`. `ROOT` is the
/// machine's directory and `NAME` is the service. Each `PART` names a sub-service, and is passed so that the name
/// appears in the process list.
pub const SUBCOMMAND: &str = "machine-service";

/// The timeout for checking one dependency.
const DEPENDENCY_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for a whole HTTP request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often unavailable dependencies are checked again.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a service until it is terminated.
pub fn main(arguments: &[String]) -> ExitCode {
    let [root, name, ..] = arguments else {
        eprintln!("usage: {SUBCOMMAND} ROOT NAME PART…");
        return ExitCode::from(2);
    };
    baton_platform::tls::install_crypto_provider();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.expect("build the tokio runtime");
    match runtime.block_on(serve(Path::new(root), name)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{name}: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn serve(root: &Path, name: &str) -> Result<()> {
    let path = root.join(format!("etc/services/{name}.json"));
    let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    let service: SimulatedServiceDefinition =
        serde_json::from_str(&text).with_context(|| format!("cannot parse {}", path.display()))?;
    let mut terminated = signal(SignalKind::terminate())?;
    match service.work {
        SimulatedServiceKind::SqlServer { world, instance } => {
            let shutdown = CancellationToken::new();
            let serving = sqlserver::process::start_instance(&world, &instance, shutdown.clone()).await?;
            record_start(root, name)?;
            tokio::pin!(serving);
            tokio::select! {
                result = &mut serving => return result,
                _ = terminated.recv() => {}
            }
            // Close all sessions before the process exits.
            shutdown.cancel();
            serving.await?;
        }
        SimulatedServiceKind::Genesys(component) => {
            let started = || record_start(root, name);
            component.serve(root, name, address_of(root)?, &mut terminated, started).await?;
        }
        SimulatedServiceKind::Web => {
            let started = || record_start(root, name);
            web_server::serve(root, address_of(root)?, &mut terminated, started).await?;
        }
        SimulatedServiceKind::DataMover(component) => {
            let started = || record_start(root, name);
            component.serve(address_of(root)?, &mut terminated, started).await?;
        }
        SimulatedServiceKind::Application { port, parts, needs, warm_up_ms } => {
            let address = address_of(root)?;
            let port = ports::actual(port);
            let listener = TcpListener::bind((address, port)).await.with_context(|| format!("listen on {port}"))?;
            record_start(root, name)?;
            let application =
                Arc::new(SimulatedApplication { root: root.to_owned(), name: name.to_owned(), parts, needs });
            let warming = tokio::spawn(Arc::clone(&application).warm_up(Duration::from_millis(warm_up_ms)));
            loop {
                let (stream, _) = tokio::select! {
                    accepted = listener.accept() => accepted?,
                    _ = terminated.recv() => break,
                };
                let application = Arc::clone(&application);
                tokio::spawn(async move { timeout(RESPONSE_TIMEOUT, application.handle_request(stream)).await });
            }
            warming.abort();
            // Wait for the startup task to finish, so that it cannot start another sub-service during shutdown.
            drop(warming.await);
            for part in &application.parts {
                drop(fs::remove_file(root.join(format!("run/{part}.pid"))));
            }
        }
    }
    log_effect(root, name, "stop")
}

/// Reads the machine's address from `etc/address`.
fn address_of(root: &Path) -> Result<std::net::Ipv4Addr> {
    let path = root.join("etc/address");
    let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    text.trim().parse().with_context(|| format!("{} does not contain a valid address", path.display()))
}

fn record_start(root: &Path, name: &str) -> Result<()> {
    write_pid(root, name)?;
    log_effect(root, name, "start")
}

fn write_pid(root: &Path, name: &str) -> Result<()> {
    // Replace the file atomically, because a script may read it at any time.
    let (temp_path, path) = (root.join(format!("run/{name}.pid.new")), root.join(format!("run/{name}.pid")));
    fs::write(&temp_path, format!("{}\n", std::process::id()))?;
    fs::rename(&temp_path, &path).with_context(|| format!("write {}", path.display()))
}

/// Appends a service start or stop to `var/effects.log`. The line is appended in a single write, so that lines from
/// different processes do not interleave.
fn log_effect(root: &Path, name: &str, verb: &str) -> Result<()> {
    let path = root.join("var/effects.log");
    let mut journal = fs::OpenOptions::new().append(true).create(true).open(&path)?;
    let at = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%S%.3fZ");
    journal.write_all(format!("{at} {name} {verb}\n").as_bytes()).with_context(|| format!("write {}", path.display()))
}

struct SimulatedApplication {
    root: PathBuf,
    name: String,
    parts: Vec<String>,
    needs: Vec<ServiceDependency>,
}

impl SimulatedApplication {
    /// Starts the sub-services in order. Before each start, waits until all dependencies of the service are available.
    async fn warm_up(self: Arc<Self>, each: Duration) {
        for part in self.parts.iter().chain(self.parts.is_empty().then_some(&self.name)) {
            tokio::time::sleep(each).await;
            while let Err(unmet) = self.check_dependencies().await {
                eprintln!("{part} is waiting: {unmet}");
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            if let Err(error) = write_pid(&self.root, if *part == self.name { "warm" } else { part }) {
                eprintln!("{part}: {error:#}");
            }
        }
    }

    async fn check_dependencies(&self) -> Result<Vec<String>, String> {
        let mut met = Vec::new();
        for dependency in &self.needs {
            met.push(check_dependency(dependency).await?);
        }
        Ok(met)
    }

    fn part_is_up(&self, part: &str) -> bool {
        let pid = fs::read_to_string(self.root.join(format!("run/{part}.pid"))).unwrap_or_default();
        pid.trim() == std::process::id().to_string()
    }

    async fn handle_request(&self, mut stream: TcpStream) -> std::io::Result<()> {
        let mut request = Vec::new();
        let mut part = [0; 1024];
        while !request.windows(4).any(|end| end == b"\r\n\r\n") && request.len() < 16 * 1024 {
            match stream.read(&mut part).await? {
                0 => break,
                read => request.extend_from_slice(&part[..read]),
            }
        }
        let request = String::from_utf8_lossy(&request).into_owned();
        let path = request.split(' ').nth(1).unwrap_or("/").trim_start_matches('/').to_owned();
        let (status, body) = match self.health(&path).await {
            Ok(body) => ("200 OK", body),
            Err(reason) if reason.is_empty() => ("404 Not Found", "not found".to_owned()),
            Err(reason) => ("503 Service Unavailable", reason),
        };
        let length = body.len() + 1;
        let head = format!(
            "HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n"
        );
        stream.write_all((head + &body + "\n").as_bytes()).await?;
        stream.shutdown().await
    }

    async fn health(&self, path: &str) -> Result<String, String> {
        let name = &self.name;
        if path.is_empty() {
            let met = self.check_dependencies().await.map_err(|unmet| format!("{name} cannot work: {unmet}"))?;
            if let Some(down) = self.parts.iter().find(|part| !self.part_is_up(part)) {
                return Err(format!("{name}: {down} is not up yet"));
            }
            if self.parts.is_empty() && !self.part_is_up("warm") {
                return Err(format!("{name} is still warming up"));
            }
            let used = if met.is_empty() { String::new() } else { format!(" with {}", met.join(" and ")) };
            return Ok(format!("{name} works{used}"));
        }
        match self.parts.iter().any(|part| part == path) {
            false => Err(String::new()),
            true if self.part_is_up(path) => Ok(format!("{path} is up")),
            true => Err(format!("{path} is not up yet")),
        }
    }
}

/// Returns the address that satisfies a dependency, or the reason why it is unavailable.
async fn check_dependency(dependency: &ServiceDependency) -> Result<String, String> {
    match dependency {
        ServiceDependency::Tcp { address } => match timeout(DEPENDENCY_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(_)) => Ok(address.to_string()),
            Ok(Err(error)) => Err(format!("{address}: {error}")),
            Err(_) => Err(format!("{address} does not respond")),
        },
        ServiceDependency::Http { address, path } => match http_get(*address, path).await {
            Ok((200, _)) => Ok(format!("{address}/{path}")),
            Ok((status, body)) => Err(format!("{address}/{path}: {status} {body}")),
            Err(error) => Err(format!("{address}/{path}: {error}")),
        },
        ServiceDependency::Writable { any_of, database, user, password } => {
            let mut refusals = Vec::new();
            for address in any_of {
                let endpoint = sqlserver::SqlServerEndpoint {
                    address: *address,
                    database: database.clone(),
                    user: user.clone(),
                    password: password.clone(),
                };
                match timeout(DEPENDENCY_TIMEOUT, endpoint.is_writable()).await {
                    Ok(Ok(true)) => return Ok(format!("{database} on {address}")),
                    Ok(Ok(false)) => refusals.push(format!("{database} on {address} is not writable")),
                    Ok(Err(error)) => refusals.push(format!("{address}: {error:#}")),
                    Err(_) => refusals.push(format!("{address} does not respond")),
                }
            }
            Err(refusals.join("; "))
        }
    }
}

/// Sends an HTTP GET, and returns the status and body. Fails if the connection is refused or times out.
pub async fn http_get(address: SocketAddr, path: &str) -> std::io::Result<(u16, String)> {
    let path = path.trim_start_matches('/');
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        let request = format!("GET /{path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await?;
        let status = text.split(' ').nth(1).and_then(|word| word.parse().ok());
        let status = status.ok_or_else(|| std::io::Error::other(format!("not HTTP: {text:?}")))?;
        let body = text.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        Ok((status, body.trim().to_owned()))
    };
    timeout(RESPONSE_TIMEOUT, exchange).await.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()))
}
