//! Records a release for the compatibility tests. The release's binaries run a short scenario and are killed partway
//! through, and their files are archived. The binaries are then restarted on those files, and their responses are
//! saved.
//!
//! The recorder is not a real test, but it shares its steps with the tests. See CONTRIBUTING.md, "A release".

use std::{fs, path::Path, process::Command};

use baton_lab::cluster::BatonBinaries;
use baton_platform::tls::install_crypto_provider;
use baton_system_tests::{CommandOutput, WAIT_TIMEOUT, eventually, fake_agent::FakeAgent};
use prost_reflect::DescriptorPool;
use serde_json::{Value, json};

use crate::{
    RecordedRelease, archive,
    automation::{self, LedgerServers},
    calls,
    commands::{self, RecordedCommandLine},
    comparison::ResponseComparisonMode,
    emergency, file_keys,
    installation::{HEALTH_PORT, HOSTS, NETWORK, RecordedInstallation},
    operations, postgresql_1, recovery,
    replay::{ResponseComparisonCallback, replay_requests},
    unattended, upgraded,
};

/// Two validity periods in days: first the CA's, then that of the certificates it issues. Both must last as long as the
/// recorded release is tested. The second is a day shorter, because a certificate cannot outlive its CA.
const VALIDITY_DAYS: [&str; 2] = ["36500", "36499"];
/// The hosts of a SQL Server availability group. They get fake agents while the release is recorded.
const SERVERS: [&str; 3] = ["sql1", "sql2", "sql3"];

#[test]
#[ignore = "records a release: BATON_RELEASE is its commit or tag, BATON_PROGRAMS the folder with its programs"]
fn record_release_for_compatibility_tests() {
    let name = std::env::var("BATON_RELEASE").expect("BATON_RELEASE says which release is recorded");
    let programs = std::env::var_os("BATON_PROGRAMS").expect("BATON_PROGRAMS names the folder with its programs");
    let programs = BatonBinaries::in_directory(Path::new(&programs)).expect("BATON_PROGRAMS has all three programs");
    let release = RecordedRelease::named(&name);
    assert!(!release.archive().exists(), "{name} is recorded already, and a record is never replaced");
    let lines = release.commands();
    let uncovered = commands::uncovered_options(&lines);
    assert!(uncovered.is_empty(), "{}/commands.txt does not have: {uncovered:#?}", release.directory.display());

    install_crypto_provider();
    let root = tempfile::tempdir().expect("a folder");
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let shipped = "git archive \"$0\" deploy | tar --extract --directory \"$1\"";
    let shipped = Command::new("sh").args(["-c", shipped, &name]).arg(root.path()).current_dir(repository).status();
    assert!(shipped.expect("a shell").success() && root.path().join("deploy").exists(), "the shipped files of {name}");
    let deploy = root.path().join("deploy");
    let generated = Command::new(deploy.join("package/plain-files")).arg(&programs.baton).arg(&deploy).status();
    assert!(generated.expect("the release's script starts").success(), "the plain files of {name}");
    upgraded::record(root.path(), &programs);
    let servers = LedgerServers::start();
    set_up(root.path(), &programs, &servers.directory());
    let mut installation = RecordedInstallation::open(root, programs.clone());
    run_scenario(&mut installation);
    drop(servers);
    recovery::record_restored_cluster(&mut installation);
    for host in HOSTS {
        // Clear the secret that holds the path of the runbooks' output directory. The path is valid only on this
        // machine. Tests write it again whenever they unpack the recorded release.
        fs::write(installation.cluster.agent_directory(host).join("secrets/folder"), "").expect("written");
    }
    let packed = release.archive();
    archive::pack(
        installation.root(),
        &["installation", "groups", "deploy", upgraded::DIRECTORY, file_keys::SCHEMAS_FILE],
        &["log"],
        &packed,
    );
    drop(installation);

    // Unpack the new archive, send the fixed sequence of requests, and save this release's responses. Later releases
    // are sent the same requests and compared with them.
    let mut installation = RecordedInstallation::open(release.unpacked(), programs);
    installation.cluster.start_coordinator(&installation.registry, 0).expect("started");
    let descriptors =
        eventually("its descriptors", || calls::fetch_descriptors(&installation).map_err(|status| status.to_string()));
    installation.cluster.kill_coordinator(0);
    fs::write(release.descriptors(), &descriptors).expect("written");
    let pool = DescriptorPool::decode(descriptors.as_slice()).expect("descriptors");
    let mut answers = Vec::new();
    let observe: ResponseComparisonCallback<'_> =
        &mut |_: ResponseComparisonMode, query: String, send: &dyn Fn() -> Value| {
            let answer = send();
            answers.push(json!({ "question": query, "answer": answer }).to_string());
        };
    replay_requests(&mut installation, &pool, &RecordedCommandLine::plans(&lines), observe);
    // One response per line.
    fs::write(release.answers(), format!("[\n{}\n]\n", answers.join(",\n"))).expect("written");
}

/// Creates the CA, identities and configurations, using the release's own `baton`. `ledger` holds the data
/// directories of the PostgreSQL servers.
fn set_up(root: &Path, programs: &BatonBinaries, ledger: &str) {
    let directory = root.join("installation");
    fs::create_dir_all(directory.join("operators")).expect("a folder");
    let ca = |args: &[&str]| {
        let mut command = Command::new(&programs.baton);
        let output =
            CommandOutput::of(command.arg("ca").args(args).current_dir(&directory).output().expect("baton runs"));
        assert_eq!(output.code, 0, "{args:?}: {output:?}");
    };
    let [ca_days, days] = VALIDITY_DAYS;
    ca(&["init", "ca", "--name", "recorded", "--days", ca_days]);
    ca(&["operator", "operator", "--role", "admin", "--out", "operators/operator", "--days", days]);
    ca(&["operator", "second", "--role", "approver", "--out", "operators/second", "--days", days]);
    for name in ["shift", "former"] {
        ca(&["operator", name, "--role", "admin", "--out", &format!("operators/{name}"), "--days", days]);
    }
    let address = |number: usize| format!("127.{}.{}.{number}", NETWORK[0], NETWORK[1]);
    let coordinators: Vec<String> = (1..=3).map(|number| format!("\"{}:7400\"", address(200 + number))).collect();
    let coordinators = coordinators.join(", ");
    fs::write(
        directory.join("operators/config.toml"),
        format!("coordinators = [{coordinators}]\nidentity = \"operator\"\n"),
    )
    .expect("written");

    // Use the release's own sample configuration files, with their paths changed to this installation's.
    let sample = |name: &str, changes: &[(&str, String)]| {
        let mut text = fs::read_to_string(root.join("deploy/samples").join(name)).expect("a sample");
        for (from, to) in changes {
            assert!(text.contains(from), "{name} has no {from:?}");
            text = text.replace(from, to);
        }
        text
    };
    // Vary the snapshot interval, so that one coordinator's Raft log has an old snapshot, one a newer snapshot, and one
    // none.
    for (number, snapshot_every) in [(1, 12), (2, 25), (3, 100_000)] {
        let name = format!("c{number}");
        let node_dir = directory.join(&name);
        let identity = format!("{name}/identity");
        ca(&["coordinator", &name, "--address", &address(200 + number), "--out", &identity, "--days", days]);
        let text = sample(
            "coordinator.toml",
            &[
                ("id = 1", format!("id = {number}")),
                ("listen = \"0.0.0.0:7400\"", format!("listen = \"{}:7400\"", address(200 + number))),
                ("# [http]", "[http]".to_owned()),
                ("# listen = \"127.0.0.1:7410\"", format!("listen = \"{}:{HEALTH_PORT}\"", address(200 + number))),
                ("\"/etc/baton/identity\"", "\"identity\"".to_owned()),
                ("\"/var/lib/baton-coordinator\"", "\"data\"".to_owned()),
                ("c1.example.org:7400", format!("{}:7400", address(201))),
                ("c2.example.org:7400", format!("{}:7400", address(202))),
                ("c3.example.org:7400", format!("{}:7400", address(203))),
                ("# site = \"east\"", format!("site = \"{}\"", ["east", "west", "town"][number - 1])),
                ("# [notices]", "[notices]".to_owned()),
                ("# programs = [\"/usr/local/bin/notify\"]", "programs = [\"/bin/sh\"]".to_owned()),
                ("snapshot_every = 2000", format!("snapshot_every = {snapshot_every}")),
            ],
        );
        fs::write(node_dir.join("coordinator.toml"), text).expect("written");
    }
    for (number, host) in HOSTS.iter().enumerate() {
        let node_dir = directory.join(host);
        ca(&["agent", host, "--out", &format!("{host}/identity"), "--days", days]);
        fs::create_dir(node_dir.join("secrets")).expect("a folder");
        let sites = "\"c1.example.org:7400\", \"c2.example.org:7400\", \"c3.example.org:7400\"";
        let text = sample(
            "agent.toml",
            &[
                (sites, coordinators.clone()),
                ("# [http]", "[http]".to_owned()),
                ("# listen = \"127.0.0.1:7410\"", format!("listen = \"{}:{HEALTH_PORT}\"", address(number + 1))),
                ("\"/etc/baton/identity\"", "\"identity\"".to_owned()),
                ("\"/var/lib/baton-agent\"", "\"state\"".to_owned()),
                ("\"/etc/baton/policy.toml\"", "\"policy.toml\"".to_owned()),
                ("\"/etc/baton/secrets\"", "\"secrets\"".to_owned()),
                // Disable the watchdog, so that the agent cannot reset the machine that runs the test.
                ("mode = \"auto\"", "mode = \"off\"".to_owned()),
            ],
        );
        fs::write(node_dir.join("agent.toml"), text).expect("written");
        let programs = "programs = [\"/bin/sh\", \"/bin/echo\", \"/usr/bin/seq\"]";
        let server = format!("postgres = [\"{ledger}/{host}\"]\nservices = [\"ledger-{host}\"]");
        let policy = format!("{programs}\nsecrets = [\"folder\"]\n{server}\n");
        fs::write(node_dir.join("policy.toml"), policy).expect("written");

        let rehearsal = format!("programs = [\"/usr/bin/psql\"]\npaths = [\"{ledger}/copies\"]\n");
        fs::create_dir(node_dir.join("policy.d")).expect("a folder");
        fs::write(node_dir.join("policy.d/ledger.toml"), rehearsal).expect("written");
        let till = format!(
            "programs = [\"/usr/lib/postgresql/15/bin/pg_isready\"]\npostgres = [\"{ledger}/till-{host}\"]\n\
             services = [\"till-{host}\"]\n"
        );
        fs::write(node_dir.join("policy.d/till.toml"), till).expect("written");
    }
    for host in SERVERS {
        ca(&["agent", host, "--out", &format!("{host}/identity"), "--days", days]);
    }
    let scenario_dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compatibility/story");
    let groups = root.join("groups");
    fs::create_dir(&groups).expect("a folder");
    for file in fs::read_dir(scenario_dir).expect("list the scenario files").flatten() {
        let text = fs::read_to_string(file.path()).expect("a scenario file");
        fs::write(groups.join(file.file_name()), text.replace("/srv/ledger", ledger)).expect("written");
    }
}

/// Runs the scenario that produces the recorded data. When this returns, every process has been killed or stopped.
fn run_scenario(installation: &mut RecordedInstallation) {
    let assert_exit_code = |installation: &RecordedInstallation, exit: i32, args: &[&str]| {
        let output = installation.baton(args);
        assert_eq!(output.code, exit, "{args:?}: {output:?}");
    };
    let shop = |installation: &RecordedInstallation, description: &str, condition: &dyn Fn(&Value) -> bool| {
        eventually(description, || {
            let view = installation.document(&["status", "shop"])["stdout"].take();
            if condition(&view) { Ok(()) } else { Err(view.to_string()) }
        });
    };
    installation.start_coordinators();
    for host in HOSTS {
        installation.cluster.start_agent(&installation.registry, host).expect("started");
    }
    installation.cluster.wait_for_agents(&HOSTS, WAIT_TIMEOUT).expect("the agents connect");

    // Record a group that uses a primary lease. Also start its primary-only service manually on the standby, so that
    // the standby's agent has to stop it.
    fs::write(installation.file("db1", "serves"), "").expect("written");
    assert_exit_code(installation, 0, &["apply", "../groups/shop.yaml", "-r", "the shop opens"]);
    shop(installation, "db1 holds its lease", &|view| view["lease"]["holders"]["db1"].is_string());
    fs::write(installation.file("db2", "serves"), "").expect("written");
    shop(installation, "db2 has stopped it", &|view| view["alerts"].is_array());

    // Record a switchover that an operator confirms and a second operator approves. Then record one that is aborted.
    let switchover = ["switchover", "shop", "--yes", "-r", "the site is painted", "-i", "greeting=welcome", "--to"];
    assert_exit_code(installation, 3, &[&switchover[..], &["b"]].concat());
    assert_exit_code(installation, 3, &["confirm", "shop-1", "-r", "the shop is empty", "--watch"]);
    assert_exit_code(installation, 0, &["--identity", "operators/second", "approve", "shop-1", "--watch"]);
    shop(installation, "db2 holds its lease", &|view| view["lease"]["holders"]["db2"].is_string());
    assert_exit_code(installation, 3, &[&switchover[..], &["a"]].concat());
    assert_exit_code(installation, 1, &["abort", "shop-2", "-r", "the paint is wet", "--watch"]);
    assert_exit_code(installation, 0, &["auto", "pause", "shop", "-r", "painters are in the house"]);

    // Record a forced failover with accepted data loss, and a run that halts.
    force_books_failover(installation);
    assert_exit_code(installation, 3, &["run", "books", "print", "--yes", "-r", "the year is over"]);
    assert_exit_code(installation, 3, &["retry", "books-2", "-r", "perhaps there is paper now", "--watch"]);

    automation::record(installation);
    unattended::record(installation);
    operations::record(installation);
    emergency::record(installation);
    postgresql_1::record(installation);
    file_keys::record(installation);

    // Record a run that is aborted while one of its tasks is running.
    assert_exit_code(installation, 0, &["apply", "../groups/yard.yaml", "-r", "a pond"]);
    assert_exit_code(installation, 0, &["run", "yard", "dig", "--yes", "--detach"]);
    wait_for_task_start(installation, "app1", "dig.begun");
    assert_exit_code(installation, 1, &["abort", "yard-1", "-r", "it rains", "--watch"]);
    assert_exit_code(installation, 0, &["auto", "rearm", "yard", "-r", "the hole is filled"]);

    assert_exit_code(installation, 0, &["run", "shop", "tend", "--yes", "--detach", "-r", "every evening"]);
    wait_for_task_start(installation, "app1", "sweep.begun");
    wait_for_task_start(installation, "db1", "charge.begun");
    operations::export_audit_trail(installation);
    recovery::record_backup(installation);
    HOSTS.iter().for_each(|host| installation.cluster.kill_agent(host));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(installation.cluster.stop_coordinator(0));
    installation.cluster.kill_coordinator(1);
    installation.cluster.kill_coordinator(2);

    // With all coordinators down, restart the primary's agent. It cannot renew its lease, so it stops the service. It
    // also cannot report that stop, so the recorded data contains an unsent report.
    installation.cluster.start_agent(&installation.registry, "db2").expect("started");
    eventually("db2 has stopped the service", || {
        if installation.file("db2", "serves").exists() {
            Err("the service is still running".to_owned())
        } else {
            Ok(())
        }
    });
    runtime.block_on(installation.cluster.stop_agent("db2"));
    for host in HOSTS {
        // Simulate a power failure by changing the stored boot ID. Any machine that opens the recording then appears to
        // have rebooted.
        fs::write(installation.cluster.agent_directory(host).join("state/boot-id"), "another life of the machine\n")
            .expect("written");
    }
}

fn wait_for_task_start(installation: &RecordedInstallation, host: &str, file: &str) {
    eventually(&format!("{host} has started its task"), || match installation.lines(host, file) {
        1 => Ok(()),
        lines => Err(format!("{file} has {lines} lines")),
    });
}

/// Defines the group `books` with fake SQL Server agents, and forces a failover with accepted data loss.
fn force_books_failover(installation: &mut RecordedInstallation) {
    let sample = |replica: &str, role: &str, log: u64, commit: &str| {
        json!({ "taken_ms": 1, "replica": replica, "role": role, "databases": [{
            "name": "ledger", "replica": replica, "is_local": true, "synchronization_state": "SYNCHRONIZING",
            "is_failover_ready": false, "is_suspended": false, "end_of_log_lsn": log.to_string(),
            "last_hardened_lsn": log.to_string(), "last_commit_time": format!("2026-11-21T02:59:{commit}"),
            "recovery_lsn": null, "log_send_queue_kb": null,
        }] })
    };
    let output = [
        sample("SQL1", "PRIMARY", 900, "46.500"),
        sample("SQL2", "SECONDARY", 800, "44"),
        sample("SQL3", "SECONDARY", 700, "40"),
    ];
    let servers: Vec<FakeAgent> = SERVERS
        .iter()
        .zip(output)
        .map(|(host, sample)| FakeAgent::start_in(&mut installation.cluster, host, sample))
        .collect();
    installation.cluster.wait_for_agents(&SERVERS, WAIT_TIMEOUT).unwrap_or_default();
    let applied = installation.baton(&["apply", "../groups/books.yaml", "-r", "the books are kept"]);
    assert_eq!(applied.code, 0, "{applied:?}");
    eventually("every server has reported its replication status", || {
        let view = installation.document(&["plan", "books", "failover", "--to", "y"]);
        let estimate = &view["stdout"]["bill"]["databases"][0];
        if estimate.is_object() && servers.iter().all(|server| server.sample_request_count() > 1) {
            Ok(())
        } else {
            Err(view.to_string())
        }
    });
    let args = ["failover", "books", "--to", "y", "--yes", "--accept-data-loss=books", "-r", "x burnt down"];
    let output = installation.baton(&args);
    assert_eq!(output.code, 0, "{output:?}");
}
