//! Tests `baton-lab sqlserver --real` as its users run it, with simulator processes in place of real servers.

use std::{fs, net::SocketAddr, path::Path, process::Stdio};

use baton_sqlserver::world::{SimulationState, SqlServerBehaviorAssumptions};
use baton_sqlserver_kit::{
    cases::all_cases, comparison::compare_recording, servers::ServerId::S1, servers_file::ServersFile,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value as Json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    process::{Child, Command},
};

use super::fixture::{NAMES, PASSWORD, SHARE, SimulatedServers};

struct KitOutput {
    exit_code: Option<i32>,
    /// Standard output, followed by standard error.
    printed: String,
    evidence: Json,
}

fn start_servers() -> SimulatedServers {
    SimulatedServers::start(SqlServerBehaviorAssumptions::default())
}

fn kit_command(servers: &SimulatedServers, file: &str, only: &[&str]) -> Command {
    let program = Path::new(env!("CARGO_BIN_EXE_baton-sqlserver")).with_file_name("baton-lab");
    assert!(program.exists(), "baton-lab is not built: run this test with tests/run");
    fs::write(servers.directory().join("servers.toml"), file).unwrap();
    let mut command = Command::new(program);
    command.args(["sqlserver", "--real", "servers.toml"]).args(only.iter().flat_map(|text| ["--only", text]));
    command.current_dir(servers.directory()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

async fn run_kit(servers: &SimulatedServers, file: &str, only: &[&str]) -> KitOutput {
    let output = servers.serve_faults(kit_command(servers, file, only).output()).await.unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let evidence = fs::read_to_string(servers.directory().join("sqlserver-evidence.json")).unwrap_or("null".into());
    assert!(!printed.contains(PASSWORD) && !evidence.contains(PASSWORD), "{printed}");
    KitOutput { exit_code: output.status.code(), printed, evidence: serde_json::from_str(&evidence).unwrap() }
}

/// Lists the groups, user databases, jobs, backup history and files of all instances.
fn objects(servers: &SimulatedServers) -> Vec<String> {
    let world: SimulationState = servers.control.world().unwrap();
    let mut names: Vec<String> = world.groups.keys().cloned().collect();
    for server in world.servers.values() {
        names
            .extend(server.databases.values().filter(|database| database.id > 4).map(|database| database.name.clone()));
        names.extend(server.msdb.jobs.iter().map(|job| job.name.clone()));
        names.extend(server.msdb.backups.iter().map(|backup| backup.database.clone()));
        names.extend(server.msdb.restores.iter().map(|restore| restore.database.clone()));
    }
    let files = fs::read_dir(servers.directory().join(SHARE)).unwrap();
    names.extend(files.map(|entry| entry.unwrap().file_name().into_string().unwrap()));
    names
}

/// Runs the kit on instances that have objects of their own, and checks that it passes and leaves them as they were.
async fn assert_kit_passes(settings: &str, count: usize, only: &[&str]) -> KitOutput {
    let servers = start_servers();
    let session = servers.connect().await;
    let backup = servers.directory().join(SHARE).join("own.bak").display().to_string().replace('\'', "''");
    for statement in [
        "CREATE DATABASE batonXkitXown".to_owned(),
        format!("BACKUP DATABASE batonXkitXown TO DISK = N'{backup}'"),
        format!(
            "CREATE AVAILABILITY GROUP own WITH (CLUSTER_TYPE = NONE) FOR DATABASE batonXkitXown REPLICA ON N'{}' WITH \
             (ENDPOINT_URL = N'tcp://a:5022', AVAILABILITY_MODE = SYNCHRONOUS_COMMIT, FAILOVER_MODE = MANUAL)",
            NAMES[0]
        ),
    ] {
        session.query(S1, &statement).await.unwrap();
    }
    let before = objects(&servers);
    session.query(S1, "CREATE DATABASE baton_kit_left_by_killed_run").await.unwrap();
    let output = run_kit(&servers, &servers.servers_file(settings, &servers.addresses[..count]), only).await;
    assert_eq!(output.exit_code, Some(0), "{}", output.printed);
    assert_eq!(objects(&servers), before);
    let comparison = compare_recording(&output.evidence);
    assert!(comparison.compared_answers > 0 && comparison.differences.is_empty(), "{comparison:?}");
    output
}

#[tokio::test]
async fn kit_passes_and_removes_only_its_own_objects() {
    let only = ["system_views", "agent_forces", "cut_backup", "quorum_loss"];
    let output = assert_kit_passes("cluster_types = ['none']", 3, &only).await;
    assert!(output.printed.contains("4 passed, 0 differ, 1 skipped"), "{}", output.printed);
    assert!(output.printed.contains("needs cluster type wsfc"), "{}", output.printed);
}

/// Forwards connections to `target`, and replaces the bytes `from` with `to` in its responses.
async fn start_relay(target: SocketAddr, from: Vec<u8>, to: Vec<u8>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (mut requests, mut to_client) = listener.accept().await.unwrap().0.into_split();
            let (mut responses, mut to_server) = TcpStream::connect(target).await.unwrap().into_split();
            tokio::spawn(async move { tokio::io::copy(&mut requests, &mut to_server).await });
            let (from, to) = (from.clone(), to.clone());
            tokio::spawn(async move {
                // A TDS packet starts with eight bytes, of which the third and fourth are its length.
                let mut header = [0; 8];
                while responses.read_exact(&mut header).await.is_ok() {
                    let mut body = vec![0; usize::from(u16::from_be_bytes([header[2], header[3]])) - header.len()];
                    responses.read_exact(&mut body).await?;
                    if let Some(at) = body.windows(from.len()).position(|bytes| bytes.eq_ignore_ascii_case(&from)) {
                        body[at..at + to.len()].copy_from_slice(&to);
                    }
                    to_client.write_all(&[&header[..], &body].concat()).await?;
                }
                std::io::Result::Ok(())
            });
        }
    });
    address
}

/// Runs two cases with a relay in front of the second instance. Exactly one of them must differ.
async fn run_through_relay(from: Vec<u8>, to: Vec<u8>) -> KitOutput {
    let servers = start_servers();
    let addresses = [servers.addresses[0], start_relay(servers.addresses[1], from, to).await];
    let file = servers.servers_file("cluster_types = ['none']", &addresses).replace("'trust'", "'off'");
    let output = run_kit(&servers, &file, &["system_views", "planned_failover_without_cluster"]).await;
    assert_eq!(output.exit_code, Some(1), "{}", output.printed);
    assert!(output.printed.contains("1 passed, 1 differ, 0 skipped"), "{}", output.printed);
    assert_eq!(objects(&servers), Vec::<String>::new());
    output
}

#[tokio::test]
async fn kit_reports_differs_when_relay_changes_cluster_type_number() {
    // The tinyint 1, followed by the length and the UTF-16 text of its description.
    let output = run_through_relay(b"\x01\x08\0n\0o\0n\0e\0".to_vec(), vec![2]).await;
    assert!(output.printed.contains("differs  system_views_match_simulator (none)"), "{}", output.printed);
    let expected = "S2: sys.availability_groups: cluster_type 2 is NONE on the server, but 1 is NONE in the simulator";
    assert!(output.printed.contains(expected), "{}", output.printed);
    assert!(compare_recording(&output.evidence).differences.iter().any(|difference| difference == expected));
}

#[tokio::test]
async fn kit_reports_differs_when_relay_changes_error_number() {
    let output = run_through_relay(47122_u32.to_le_bytes().to_vec(), 41142_u32.to_le_bytes().to_vec()).await;
    assert!(output.printed.contains("expected error [47122], got error [41142]"), "{}", output.printed);
    assert_eq!(output.evidence["cases"][1]["status"], "differs");
}

/// Starts a case whose fault creates the file `down` and then hangs. `end` is the command that ends the fault.
fn start_kit_with_hanging_fault(servers: &SimulatedServers, end: &str) -> Child {
    let faults = format!("[faults.first_down]\nbegin = ['sh', '-c', 'touch down; exec sleep 600']\nend = {end}");
    let file = servers.servers_file("cluster_types = ['none']", &servers.addresses);
    let file = format!("{}{faults}", file.split("[faults.").next().unwrap());
    kit_command(servers, &file, &["agent_forces"]).spawn().unwrap()
}

/// Sends SIGINT as soon as `marker` exists.
async fn interrupt_after(kit: &mut Child, marker: &Path) {
    while !marker.exists() {
        assert!(kit.try_wait().unwrap().is_none(), "the kit ended before {} existed", marker.display());
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    kill_process(Pid::from_raw(kit.id().unwrap().cast_signed()).unwrap(), Signal::INT).unwrap();
}

#[tokio::test]
async fn interrupted_kit_ends_its_fault_and_removes_its_objects() {
    let servers = start_servers();
    let mut kit = start_kit_with_hanging_fault(&servers, "['rm', 'down']");
    let marker = servers.directory().join("down");
    interrupt_after(&mut kit, &marker).await;
    assert_eq!(kit.wait().await.unwrap().code(), Some(1));
    assert_eq!((marker.exists(), objects(&servers)), (false, Vec::new()));
}

#[tokio::test]
async fn second_interrupt_stops_a_cleanup_that_hangs() {
    let servers = start_servers();
    let mut kit = start_kit_with_hanging_fault(&servers, "['sh', '-c', 'touch ending; exec sleep 600']");
    for marker in ["down", "ending"] {
        interrupt_after(&mut kit, &servers.directory().join(marker)).await;
    }
    let printed = String::from_utf8(kit.wait_with_output().await.unwrap().stderr).unwrap();
    assert!(printed.contains("interrupted during cleanup"), "{printed}");
}

#[tokio::test]
async fn invalid_servers_file_is_refused_with_place_and_remedy() {
    let servers = start_servers();
    let file = servers.servers_file("cluster_types = ['none']", &servers.addresses);
    let [first, second, _] = servers.addresses;
    for (file, expected) in [
        (file.replacen("password", "pasword", 1), "line 8: unknown field `pasword`"),
        (file.replace(&format!("'{PASSWORD}'"), "4711"), "line 8: the password is not a string"),
        (file.replace("first_down]", "first_dead]"), "unknown variant `first_dead`"),
        (file.replacen("endpoint", "#", 1), "server 1 has no endpoint"),
        (file.replace(SHARE, "missing"), "cannot open directory"),
        (file.replace("'sa'", "'other'"), "error [18456]"),
        (servers.servers_file("cluster_types = []", &[first]), "List two or three"),
        (servers.servers_file("cluster_types = []", &[first, second, first]), "ALPHA is listed twice"),
    ] {
        let output = run_kit(&servers, &file, &[]).await;
        assert!(output.exit_code == Some(1) && output.printed.contains(expected), "{expected}: {}", output.printed);
    }
}

#[test]
fn shipped_servers_file_skips_only_cases_for_windows_clusters() {
    let file = ServersFile::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("real/servers.toml")).unwrap();
    for missing in all_cases().iter().filter_map(|case| case.needs.select(&file).err()) {
        assert!(missing.split(", ").next() == Some("cluster type wsfc"), "{missing}");
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn whole_kit_passes_with_every_cluster_type() {
        let output =
            assert_kit_passes("cluster_types = ['wsfc', 'none', 'external']\nallow_alert_job = true", 3, &[]).await;
        assert!(output.printed.contains(" 0 differ, 0 skipped"), "{}", output.printed);
        println!("{}", output.printed);
    }

    #[tokio::test]
    async fn whole_kit_passes_on_two_servers() {
        let output = assert_kit_passes("cluster_types = ['wsfc']", 2, &[]).await;
        assert!(output.printed.contains("needs three servers"), "{}", output.printed);
    }
}
