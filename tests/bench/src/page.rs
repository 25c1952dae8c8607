//! Benchmarks `baton web` with many groups and hosts: the load time of each page, and the overview's cost to the leader
//! while it stays open.

use std::{
    fmt::Write as _,
    fs,
    io::{self, Read as _, Write as _},
    net::{Shutdown, TcpStream},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::processes::TestChildProcess;
use baton_test_kit::poll::poll_until;

use crate::{
    fake_agents::{self, FakeAgentPool, host},
    installation::{BenchInstallation, binaries},
    limits,
    sample::median,
    table::{BenchmarkReport, BenchmarkResultRow},
    usage,
};

const NAME: &str = "page";
const TIMEOUT: Duration = Duration::from_secs(120);
const GROUPS: usize = 200;
/// The total number of hosts: every group has two, and every second group has a third.
const HOSTS: usize = GROUPS / 2 * 5;
/// The name of each page, its path, and a text that it must contain.
const PAGES: [(&str, &str, &str); 11] = [
    ("start page", "", "/group/g199"),
    ("group page, all hosts", "group/wide", "498 of 498 connected"),
    ("plan page, all hosts", "group/wide/plan/switchover", "498 hosts"),
    ("run page, all hosts", "run/wide-1?step=1", "498 of 498 done"),
    ("report, all hosts", "run/wide-1/report", "498 of 498 done"),
    ("site plan page", "site?from=east&to=west", "Switch over 200 groups"),
    ("site move page", "site/west-1", "/run/g199-1"),
    ("runs page", "runs", "201 of 201 runs"),
    ("hosts page", "hosts", "500 of 500 agents"),
    ("drills page", "drills", "/run/g199-1"),
    ("help page", "help", "BTN-0101"),
];
const WIDE_RUNBOOK: &str = "runbook: switchover
steps:
  - { name: Stop the application, on: app, service.stop: { name: app } }
  - role.transfer: {}
  - { name: Start the application, on: app, service.start: { name: app } }
";

#[derive(Debug, Clone, clap::Args)]
pub struct WebPageBenchmarkOptions {
    /// Number of times to load each page
    #[arg(long, default_value_t = 9)]
    pub rounds: usize,
    /// Milliseconds over which to measure CPU usage, once with the page closed and once with it open
    #[arg(long, default_value_t = 30_000)]
    pub watch_ms: u64,
}

pub async fn run(options: WebPageBenchmarkOptions, directory: &Path, report: &mut BenchmarkReport) -> Result<()> {
    ensure!(options.rounds > 0, "--rounds must be at least 1");
    limits::raise_open_files(HOSTS as u64 * 3 + 500)?;
    let installation = BenchInstallation::start(directory, binaries()?)?;
    let root = installation.environment.path();
    let identities = fake_agents::identities(&root.join("baton/ca"), &root.join("agents"), 0, HOSTS)?;
    let pool = FakeAgentPool::new();
    pool.join(&identities, &installation.addresses)?;
    pool.wait("all sessions", TIMEOUT, |counters| counters.welcomed == HOSTS * 3).await?;
    // Define the groups only after all three coordinators have responded. The group files use newer configuration keys,
    // and the cluster rejects those until it knows that every coordinator supports them.
    define(&installation)?;

    let log = root.join("web.log");
    let command = installation.cluster.command(&["web", "--no-open"]);
    let _web = TestChildProcess::start(&installation.environment.registry, "baton web", None, command, &log)?;
    let printed = poll_until(TIMEOUT, "address of the pages", || {
        let output = fs::read_to_string(&log)?;
        let address = output
            .lines()
            .find_map(|line| line.strip_prefix("http://"))
            .context("baton web has not printed its address")?;
        Ok(address.to_owned())
    })?;
    let (server, login_path) = printed.split_once('/').context("the address has no path")?;
    let redirect = get(server, &format!("/{login_path}"))?;
    let first =
        redirect.lines().find_map(|line| line.strip_prefix("location: ")).context("the login URL did not redirect")?;

    let label = format!("{GROUPS} groups, {HOSTS} hosts");

    let leading = installation.cluster.leader()?;
    let (leader, length) = (installation.coordinator_pid(leading)?, Duration::from_millis(options.watch_ms));
    let without = usage::load(leader, length).await?;
    let live = keep_open(server, &format!("{first}live/groups"))?;
    let with = usage::load(leader, length).await?;
    live.shutdown(Shutdown::Both)?;
    ensure!(installation.cluster.leader()? == leading, "the leader changed during the measurement");
    let costs = BenchmarkResultRow::new(
        NAME,
        format!("{label}: leader CPU per open page"),
        (with - without) * 100.0,
        "% of a core",
    );
    report.rows.push(costs.at_most(5.0, "% of a core"));

    create_history(&installation)?;
    for (name, path, expected) in PAGES {
        let mut times = Vec::new();
        for _ in 0..options.rounds {
            let begun = Instant::now();
            let page = get(server, &format!("{first}{path}"))?;
            times.push(begun.elapsed().as_secs_f64() * 1000.0);
            ensure!(
                page.starts_with("HTTP/1.1 200") && page.contains(expected),
                "the {name} lacks {expected:?}: {page}"
            );
        }
        report
            .rows
            .push(BenchmarkResultRow::new(NAME, format!("{label}: {name}"), median(times), "ms").at_most(300.0, "ms"));
    }
    pool.disconnect().await;
    Ok(())
}

fn get(server: &str, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect(server)?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {server}\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

/// Reads a page's live updates, as a browser does, until the connection is shut down.
fn keep_open(server: &str, path: &str) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(server)?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {server}\r\n\r\n")?;
    let mut reading = stream.try_clone()?;
    thread::spawn(move || io::copy(&mut reading, &mut io::sink()));
    Ok(stream)
}

fn define(installation: &BenchInstallation) -> Result<()> {
    let directory = installation.environment.path();
    fs::write(directory.join("work.yaml"), "runbook: switchover\nsteps:\n  - role.transfer: {}\n")?;
    let mut apply = vec!["--timeout".to_owned(), "120s".to_owned(), "apply".to_owned()];
    let mut hosts = (0..HOSTS).map(host);
    for number in 0..GROUPS {
        let own: Vec<String> = hosts.by_ref().take(2 + number % 2).collect();
        let file = directory.join(format!("g{number}.yaml"));
        fs::write(&file, group_yaml(number, &own)?)?;
        apply.push(file.display().to_string());
    }
    let apply: Vec<&str> = apply.iter().map(String::as_str).collect();
    run_baton(installation, &apply)
}

fn run_baton(installation: &BenchInstallation, arguments: &[&str]) -> Result<()> {
    let output = installation.cluster.baton(arguments)?;
    ensure!(output.status.success(), "baton failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Moves all groups to the other site, and then runs a switchover of one more group that spans all hosts.
fn create_history(installation: &BenchInstallation) -> Result<()> {
    run_baton(installation, &["--timeout", "120s", "switchover", "--from", "west", "--to", "east", "--yes"])?;
    let (directory, hosts) = (installation.environment.path(), Vec::from_iter((0..HOSTS).map(host)));
    let mut text =
        "group: wide\nprimary: a\nready: { mode: off }\nrunbooks: { switchover: wide-work.yaml }\nmembers:\n"
            .to_owned();
    writeln!(text, "  a: {{ site: east, hosts: {{ database: {} }} }}", hosts[0])?;
    writeln!(text, "  b: {{ site: west, hosts: {{ database: {} }} }}", hosts[1])?;
    writeln!(text, "roles: {{ app: [{}] }}\nhosts:", hosts[2..].join(", "))?;
    text.extend(hosts.iter().map(|host| format!("  {host}: {{ address: 127.0.0.1 }}\n")));
    fs::write(directory.join("wide-work.yaml"), WIDE_RUNBOOK)?;
    fs::write(directory.join("wide.yaml"), text)?;
    run_baton(installation, &["apply", &directory.join("wide.yaml").display().to_string()])?;
    run_baton(installation, &["--timeout", "120s", "switchover", "wide", "--yes"])
}

/// Builds a group's YAML file. The file disables the periodic runbook readiness checks, because their load would
/// distort the measurement.
fn group_yaml(number: usize, hosts: &[String]) -> Result<String> {
    let mut text = format!(
        "group: g{number}\ndescription: one of many\nprimary: a\nmembers:\n  a: {{ site: west, hosts: {{ app: {} }} }}\n  b: {{ site: east, hosts: {{ app: {} }} }}\n",
        hosts[0], hosts[1]
    );
    if let Some(proxy) = hosts.get(2) {
        writeln!(text, "roles: {{ proxy: {proxy} }}")?;
    }
    text += "hosts:\n";
    for host in hosts {
        writeln!(text, "  {host}: {{ address: 127.0.0.1 }}")?;
    }
    text += "components:\n  app: { on: app, probe: { service: { name: app } } }\n";
    text += "ready: { mode: off }\nrunbooks: { switchover: work.yaml }\n";
    Ok(text)
}
