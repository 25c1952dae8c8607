//! Records a release. Its own programs go through a short story and are killed in the middle of it, and their files are
//! packed. Then they are started again with these files, and their answers are written down.
//!
//! This is not a test. It is here because the tests repeat the same steps. See CONTRIBUTING.md, "A release".

use std::{fs, path::Path, process::Command};

use baton_lab::cluster::Binaries;
use baton_platform::tls::install_crypto_provider;
use baton_system_tests::{PATIENCE, Said, eventually, stand_in::StandIn};
use prost_reflect::DescriptorPool;
use serde_json::{Value, json};

use crate::{
    Release, archive, calls,
    commands::{self, Line},
    comparison::By,
    installation::{HOSTS, Installation, NETWORK, PAGES_PORT},
    operations, recovery,
    retelling::{Hear, retell},
};

/// The record must outlast its certificates' usual life. This is the longest time that an authority of a hundred years
/// can sign.
const DAYS: [&str; 2] = ["36500", "36499"];
/// The hosts of an availability group. The recorder plays their agents.
const SERVERS: [&str; 3] = ["sql1", "sql2", "sql3"];

#[test]
#[ignore = "records a release: BATON_RELEASE is its commit or tag, BATON_PROGRAMS the folder with its programs"]
fn record_a_release() {
    let name = std::env::var("BATON_RELEASE").expect("BATON_RELEASE says which release is recorded");
    let programs = std::env::var_os("BATON_PROGRAMS").expect("BATON_PROGRAMS names the folder with its programs");
    let programs = Binaries::in_folder(Path::new(&programs)).expect("BATON_PROGRAMS has all three programs");
    let release = Release::named(&name);
    assert!(!release.archive().exists(), "{name} is recorded already, and a record is never made anew");
    let lines = release.commands();
    let unsaid = commands::unsaid(&lines);
    assert!(unsaid.is_empty(), "{}/commands.txt does not have: {unsaid:#?}", release.folder.display());

    install_crypto_provider();
    let root = tempfile::tempdir().expect("a folder");
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let shipped = "git archive \"$0\" deploy | tar --extract --directory \"$1\"";
    let shipped = Command::new("sh").args(["-c", shipped, &name]).arg(root.path()).current_dir(repository).status();
    assert!(shipped.expect("a shell").success() && root.path().join("deploy").exists(), "the shipped files of {name}");
    set_up(root.path(), &programs);
    let mut on = Installation::take_up(root, programs.clone());
    live(&mut on);
    recovery::record_restored_cluster(&mut on);
    for host in HOSTS {
        // It is a path of this machine, and is written again wherever the record is opened.
        fs::write(on.cluster.agent_directory(host).join("secrets/folder"), "").expect("written");
    }
    let packed = release.archive();
    archive::pack(on.root(), &["installation", "groups", "deploy"], &["log"], &packed);
    drop(on);

    // The release's answers when it is taken over again. Every later release gets the same questions.
    let mut on = Installation::take_up(release.unpacked(), programs);
    on.cluster.start_coordinator(&on.registry, 0).expect("started");
    let descriptors = eventually("its descriptors", || calls::reflected(&on).map_err(|status| status.to_string()));
    on.cluster.kill_coordinator(0);
    fs::write(release.descriptors(), &descriptors).expect("written");
    let pool = DescriptorPool::decode(descriptors.as_slice()).expect("descriptors");
    let mut answers = Vec::new();
    let hear: Hear<'_> = &mut |_: By, question: String, ask: &dyn Fn() -> Value| {
        let answer = ask();
        answers.push(json!({ "question": question, "answer": answer }).to_string());
    };
    retell(&mut on, &pool, &Line::plans(&lines), hear);
    // One answer in each line.
    fs::write(release.answers(), format!("[\n{}\n]\n", answers.join(",\n"))).expect("written");
}

/// Everything that an operator prepares, with the release's own `baton`.
fn set_up(root: &Path, programs: &Binaries) {
    let directory = root.join("installation");
    fs::create_dir_all(directory.join("operators")).expect("a folder");
    let ca = |words: &[&str]| {
        let mut command = Command::new(&programs.baton);
        let said = Said::of(command.arg("ca").args(words).current_dir(&directory).output().expect("baton runs"));
        assert_eq!(said.code, 0, "{words:?}: {said:?}");
    };
    let [authority_days, days] = DAYS;
    ca(&["init", "ca", "--name", "recorded", "--days", authority_days]);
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

    // The release's own samples, with the paths of this installation.
    let sample = |name: &str, changes: &[(&str, String)]| {
        let mut text = fs::read_to_string(root.join("deploy/samples").join(name)).expect("a sample");
        for (from, to) in changes {
            assert!(text.contains(from), "{name} has no {from:?}");
            text = text.replace(from, to);
        }
        text
    };
    // One log has an old snapshot, one a newer snapshot, and one none.
    for (number, snapshot_every) in [(1, 12), (2, 25), (3, 100_000)] {
        let name = format!("c{number}");
        let place = directory.join(&name);
        let identity = format!("{name}/identity");
        ca(&["coordinator", &name, "--address", &address(200 + number), "--out", &identity, "--days", days]);
        let text = sample(
            "coordinator.toml",
            &[
                ("id = 1", format!("id = {number}")),
                ("listen = \"0.0.0.0:7400\"", format!("listen = \"{}:7400\"", address(200 + number))),
                ("# [http]", "[http]".to_owned()),
                ("# listen = \"127.0.0.1:7410\"", format!("listen = \"{}:{PAGES_PORT}\"", address(200 + number))),
                ("\"/etc/baton/identity\"", "\"identity\"".to_owned()),
                ("\"/var/lib/baton-coordinator\"", "\"data\"".to_owned()),
                ("c1.example.org:7400", format!("{}:7400", address(201))),
                ("c2.example.org:7400", format!("{}:7400", address(202))),
                ("c3.example.org:7400", format!("{}:7400", address(203))),
                ("# [notices]", "[notices]".to_owned()),
                ("# programs = [\"/usr/local/bin/notify\"]", "programs = [\"/bin/sh\"]".to_owned()),
                ("snapshot_every = 2000", format!("snapshot_every = {snapshot_every}")),
            ],
        );
        fs::write(place.join("coordinator.toml"), text).expect("written");
    }
    for (number, host) in HOSTS.iter().enumerate() {
        let place = directory.join(host);
        ca(&["agent", host, "--out", &format!("{host}/identity"), "--days", days]);
        fs::create_dir(place.join("secrets")).expect("a folder");
        let sites = "\"c1.example.org:7400\", \"c2.example.org:7400\", \"c3.example.org:7400\"";
        let text = sample(
            "agent.toml",
            &[
                (sites, coordinators.clone()),
                ("# [http]", "[http]".to_owned()),
                ("# listen = \"127.0.0.1:7410\"", format!("listen = \"{}:{PAGES_PORT}\"", address(number + 1))),
                ("\"/etc/baton/identity\"", "\"identity\"".to_owned()),
                ("\"/var/lib/baton-agent\"", "\"state\"".to_owned()),
                ("\"/etc/baton/policy.toml\"", "\"policy.toml\"".to_owned()),
                ("\"/etc/baton/secrets\"", "\"secrets\"".to_owned()),
                // The machine's own watchdog must not reset it.
                ("mode = \"auto\"", "mode = \"off\"".to_owned()),
            ],
        );
        fs::write(place.join("agent.toml"), text).expect("written");
        let programs = "programs = [\"/bin/sh\", \"/bin/echo\", \"/usr/bin/seq\"]";
        fs::write(place.join("policy.toml"), format!("{programs}\nsecrets = [\"folder\"]\n")).expect("written");
    }
    for host in SERVERS {
        ca(&["agent", host, "--out", &format!("{host}/identity"), "--days", days]);
    }
    let story = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compatibility/story");
    let groups = root.join("groups");
    fs::create_dir(&groups).expect("a folder");
    for file in fs::read_dir(story).expect("the story's files").flatten() {
        fs::copy(file.path(), groups.join(file.file_name())).expect("copied");
    }
}

/// The story. At the end all processes are dead, and most of them were killed.
fn live(on: &mut Installation) {
    let done = |on: &Installation, exit: i32, words: &[&str]| {
        let said = on.baton(words);
        assert_eq!(said.code, exit, "{words:?}: {said:?}");
    };
    let shop = |on: &Installation, what: &str, wished: &dyn Fn(&Value) -> bool| {
        eventually(what, || {
            let view = on.document(&["status", "shop"])["stdout"].take();
            if wished(&view) { Ok(()) } else { Err(view.to_string()) }
        });
    };
    on.start_coordinators();
    for host in HOSTS {
        on.cluster.start_agent(&on.registry, host).expect("started");
    }
    on.cluster.wait_for_agents(&HOSTS, PATIENCE).expect("agents on the line");

    // A group with a lease. Somebody also starts the service on the wrong side, and the agent there stops it.
    fs::write(on.file("db1", "serves"), "").expect("written");
    done(on, 0, &["apply", "../groups/shop.yaml", "-r", "the shop opens"]);
    shop(on, "db1 holds its lease", &|view| view["lease"]["holders"]["db1"].is_string());
    fs::write(on.file("db2", "serves"), "").expect("written");
    shop(on, "db2 has stopped it", &|view| view["alerts"].is_array());

    // A switchover with all commands that people give to a run, and one that is aborted.
    let switchover = ["switchover", "shop", "--yes", "-r", "the site is painted", "-i", "greeting=welcome", "--to"];
    done(on, 3, &[&switchover[..], &["b"]].concat());
    done(on, 3, &["confirm", "shop-1", "-r", "the shop is empty", "--watch"]);
    done(on, 0, &["--identity", "operators/second", "approve", "shop-1", "--watch"]);
    shop(on, "db2 holds its lease", &|view| view["lease"]["holders"]["db2"].is_string());
    done(on, 3, &[&switchover[..], &["a"]].concat());
    done(on, 1, &["abort", "shop-2", "-r", "the paint is wet", "--watch"]);
    done(on, 0, &["auto", "pause", "shop", "-r", "painters are in the house"]);

    // A forced failover whose loss was accepted, and a run that halts.
    books(on);
    done(on, 3, &["run", "books", "print", "--yes", "-r", "the year is over"]);
    done(on, 3, &["retry", "books-2", "-r", "perhaps there is paper now", "--watch"]);

    operations::record(on);

    // A run is aborted while a host works on it.
    done(on, 0, &["apply", "../groups/yard.yaml", "-r", "a pond"]);
    done(on, 0, &["run", "yard", "dig", "--yes", "--detach"]);
    begun(on, "app1", "dig.begun");
    done(on, 1, &["abort", "yard-1", "-r", "it rains", "--watch"]);
    done(on, 0, &["auto", "rearm", "yard", "-r", "the hole is filled"]);

    done(on, 0, &["run", "shop", "tend", "--yes", "--detach", "-r", "every evening"]);
    begun(on, "app1", "sweep.begun");
    begun(on, "db1", "charge.begun");
    operations::export_audit_trail(on);
    recovery::record_backup(on);
    HOSTS.iter().for_each(|host| on.cluster.kill_agent(host));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(on.cluster.stop_coordinator(0));
    on.cluster.kill_coordinator(1);
    on.cluster.kill_coordinator(2);

    // The primary's agent comes back alone, gets no renewal, and stops the service. No coordinator has been told about
    // that yet.
    on.cluster.start_agent(&on.registry, "db2").expect("started");
    eventually("db2 has stopped what serves", || {
        if on.file("db2", "serves").exists() { Err("it serves".to_owned()) } else { Ok(()) }
    });
    runtime.block_on(on.cluster.stop_agent("db2"));
    for host in HOSTS {
        // As after a power failure: wherever the record is opened, the machine seems to have booted since.
        fs::write(on.cluster.agent_directory(host).join("state/boot-id"), "another life of the machine\n")
            .expect("written");
    }
}

fn begun(on: &Installation, host: &str, file: &str) {
    eventually(&format!("{host} is in the middle of something"), || match on.lines(host, file) {
        1 => Ok(()),
        lines => Err(format!("{file} has {lines} lines")),
    });
}

/// The servers report their data, and one of them is lost.
fn books(on: &mut Installation) {
    let says = |replica: &str, role: &str, log: u64, commit: &str| {
        json!({ "taken_ms": 1, "replica": replica, "role": role, "databases": [{
            "name": "ledger", "replica": replica, "is_local": true, "synchronization_state": "SYNCHRONIZING",
            "is_failover_ready": false, "is_suspended": false, "end_of_log_lsn": log.to_string(),
            "last_hardened_lsn": log.to_string(), "last_commit_time": format!("2026-11-21T02:59:{commit}"),
            "recovery_lsn": null, "log_send_queue_kb": null,
        }] })
    };
    let said = [
        says("SQL1", "PRIMARY", 900, "46.500"),
        says("SQL2", "SECONDARY", 800, "44"),
        says("SQL3", "SECONDARY", 700, "40"),
    ];
    let servers: Vec<StandIn> =
        SERVERS.iter().zip(said).map(|(host, says)| StandIn::start_in(&mut on.cluster, host, says)).collect();
    on.cluster.wait_for_agents(&SERVERS, PATIENCE).unwrap_or_default();
    let applied = on.baton(&["apply", "../groups/books.yaml", "-r", "the books are kept"]);
    assert_eq!(applied.code, 0, "{applied:?}");
    eventually("every server has said what it has", || {
        let view = on.document(&["plan", "books", "failover", "--to", "y"]);
        let bill = &view["stdout"]["bill"]["databases"][0];
        if bill.is_object() && servers.iter().all(|server| server.asked() > 1) { Ok(()) } else { Err(view.to_string()) }
    });
    let words = ["failover", "books", "--to", "y", "--yes", "--accept-data-loss=books", "-r", "x burnt down"];
    let said = on.baton(&words);
    assert_eq!(said.code, 0, "{said:?}");
}
