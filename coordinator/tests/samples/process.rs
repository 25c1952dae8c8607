//! Starts a coordinator from the sample with other paths and ports, to check that it does what the file says.

use std::{
    fs::{self, File},
    io::{Read as _, Write as _},
    net::TcpStream,
    path::Path,
    process::{Child, Command, Stdio},
    sync::Arc,
    time::{Duration, Instant},
};

use baton_engine::{codec, state::State};
use baton_model::{
    backup::{self, About},
    time::Moment,
};
use baton_platform::{
    address::Address,
    ca::{CertificateAuthority, CreateOptions, IssueOptions},
    clock::SystemClock,
    dial::TcpDial,
    tls::{ConnectOptions, Connector, ReloadableTls, install_crypto_provider},
};
use baton_proto::v1::{
    self as pb, agent_sessions_client::AgentSessionsClient, from_agent::Message as Up, to_agent::Message as Down,
};
use tokio_stream::wrappers::ReceiverStream;

use crate::SAMPLE;

#[path = "../../../shared/web/tests/metrics/format.rs"]
mod format;

const PATIENCE: Duration = Duration::from_secs(30);

/// The process is killed at the end of the test.
struct Coordinator(Child);

impl Drop for Coordinator {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test]
async fn what_its_file_says_is_how_it_works() {
    install_crypto_provider();
    let directory = tempfile::tempdir().expect("a directory");
    let place = |name: &str| directory.path().join(name);
    let clock = SystemClock::new();
    let authority = CreateOptions::named("test".parse().expect("a name"));
    let authority = CertificateAuthority::create(&place("ca"), &authority, &clock).expect("an authority");
    let (name, addresses, options) = ("c1".parse().expect("a name"), ["127.0.0.1".to_owned()], IssueOptions::default());
    let issued = authority.issue_coordinator(&name, &addresses, &options, &clock).expect("issued");
    issued.write(&place("identity")).expect("written");
    let issued = authority.issue_agent(&"db1".parse().expect("a name"), &options, &clock).expect("issued");
    issued.write(&place("db1")).expect("written");

    // The coordinator is alone, so that there is no election and no other one to call.
    let (own, rest) = SAMPLE.split_once("[members.2]").expect("there are three");
    let (_, rest) = rest.split_once("\n# What follows").expect("more may be said");
    let text = [
        ("cluster = \"baton\"", "cluster = \"shop\"".to_owned()),
        ("listen = \"0.0.0.0:7400\"", "listen = \"127.0.0.1:0\"".to_owned()),
        ("c1.example.org:7400", "127.0.0.1:7400".to_owned()),
        ("\"/etc/baton/identity\"", format!("{:?}", place("identity"))),
        ("\"/var/lib/baton-coordinator\"", format!("{:?}", place("data"))),
        ("heartbeat_ms = 2000", "heartbeat_ms = 700".to_owned()),
        ("# [http]\n# listen = \"127.0.0.1:7410\"", "[http]\nlisten = \"127.0.0.1:0\"".to_owned()),
        ("# metrics = true", "metrics = true".to_owned()),
    ]
    .iter()
    .fold(format!("{own}#{rest}"), |text, (before, after)| text.replace(before, after));
    let program = || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_baton-coordinator"));
        command.arg("--config").arg(place("coordinator.toml"));
        command
    };
    for (text, is_good, word) in [
        (text.replace("name = \"c1\"", "name = \"c2\""), false, "BTN-0160"),
        (
            text.replace(&format!("{:?}", place("data")), &format!("{:?}", place("identity/cert.pem"))),
            false,
            "cert.pem cannot be used: it is not a folder",
        ),
        (
            format!("{text}\n[notices]\nprograms = [\"/nowhere/notify\"]\n"),
            true,
            "/nowhere/notify cannot be used: No such file",
        ),
        (text.replace("address = \"127.0.0.1:7400\"", "address = \"c1.example.org:7400\""), true, "BTN-0231"),
        (text, true, "is good: baton://coordinator/c1"),
    ] {
        fs::write(place("coordinator.toml"), text).expect("written");
        let output = program().arg("--check-config").output().expect("it runs");
        let told = [output.stdout, output.stderr].concat();
        let told = String::from_utf8_lossy(&told);
        assert!(output.status.success() == is_good && told.contains(word), "{told}");
    }
    assert!(!place("data").exists(), "it was not started");

    let text = fs::read_to_string(place("coordinator.toml")).expect("read");
    let text = text.replace(&format!("{:?}", place("data")), &format!("{:?}", place("restored")));
    fs::write(place("restored.toml"), text).expect("written");
    let (cluster, version) = ("shop".to_owned(), "1.0.0".to_owned());
    let (made, coordinators) = (Moment(1), Vec::new());
    let about =
        About { cluster, made, entry: 0, generation: 0, groups: 0, level: 1, version, audit: None, coordinators };
    let backup = backup::write(about, &codec::encode_state(&State::default()), Vec::new());
    fs::write(place("b.baton"), backup).expect("written");
    let mut restore = Command::new(env!("CARGO_BIN_EXE_baton-coordinator"));
    // The backup comes through the standard input, because the coordinator's user may not be able
    // to read the file.
    restore.stdin(File::open(place("b.baton")).expect("a backup"));
    restore.arg("--config").arg(place("restored.toml")).args(["--restore", "-"]);
    let restored = restore.output().expect("it runs");
    assert!(restored.status.success() && place("restored/log.redb").exists(), "{restored:?}");
    let lost = |after: u64| {
        let mut list = Command::new(env!("CARGO_BIN_EXE_baton-coordinator"));
        list.arg("--lost-entries").arg(place("restored")).arg("--after").arg(after.to_string());
        String::from_utf8(list.output().expect("it runs").stdout).expect("text")
    };
    assert_eq!([lost(0).lines().count(), lost(1 << 40).lines().count()], [2, 1]);
    assert!(lost(1 << 40).contains("begin anew"), "{}", lost(1 << 40));

    let log = File::create(place("log")).expect("a log");
    let started = program().arg("--bootstrap").stdout(Stdio::null()).stderr(log).spawn().expect("started");
    let _coordinator = Coordinator(started);
    let address = said(&place("log"), "listening address=").await;
    let address = address.split(' ').next().unwrap_or_default().parse::<Address>().expect("an address");
    said(&place("log"), "cluster made cluster=\"shop\"").await;
    assert!(place("data/log.redb").exists());
    // The coordinator still runs, so a restore on another machine would take its hosts away.
    let text = fs::read_to_string(place("restored.toml")).expect("read");
    let text = text.replace(&format!("{:?}", place("restored")), &format!("{:?}", place("beside")));
    fs::write(place("beside.toml"), format!("{text}\n[members.2]\nname = \"c2\"\naddress = \"{address}\"\n"))
        .expect("written");
    let mut restore = Command::new(env!("CARGO_BIN_EXE_baton-coordinator"));
    restore.arg("--config").arg(place("beside.toml")).arg("--restore").arg(place("b.baton"));
    let refused = String::from_utf8(restore.output().expect("it runs").stderr).expect("text");
    assert!(refused.contains("BTN-0295 c2 answers, and has a log") && !place("beside").exists(), "{refused}");
    let mut list = Command::new(env!("CARGO_BIN_EXE_baton-coordinator"));
    let refused = list.arg("--lost-entries").arg(place("data")).output().expect("it runs");
    let refused = String::from_utf8(refused.stderr).expect("text");
    assert!(refused.contains("BTN-0169") && !refused.contains(".."), "a coordinator uses it: {refused}");
    let asked = program().arg("--may-restart").output().expect("it runs");
    assert!(asked.status.success(), "alone it waits for nobody's turn: {asked:?}");
    let pages = said(&place("log"), "HTTP for load balancers and monitors address=").await;
    leads(&pages).await;

    let tls = ReloadableTls::load(place("db1")).expect("an identity");
    let channel = Connector::new(Arc::new(TcpDial), tls, ConnectOptions::default()).channel(&address);
    let (up, messages) = tokio::sync::mpsc::channel(1);
    let hello = pb::Hello { version: "0".into(), boot: "1".into(), cluster: "another".into() };
    up.try_send(pb::FromAgent { message: Some(Up::Hello(hello)) }).expect("there is room");
    let session = AgentSessionsClient::new(channel).session(ReceiverStream::new(messages)).await;
    let first = session.expect("a session").into_inner().message().await.expect("a message");
    let welcome = pb::Welcome { coordinator: "c1".into(), heartbeat_ms: 700 };
    assert_eq!(first, Some(pb::ToAgent { message: Some(Down::Welcome(welcome)) }));
    // The agent's file names another cluster. The agent gets a warning, and is served.
    said(&place("log"), "this coordinator is of cluster \"shop\", and agent.toml there says \"another\"").await;
}

/// Waits until the metrics say that the coordinator leads, and contain groups.
async fn leads(address: &str) {
    let begun = Instant::now();
    loop {
        let mut stream = TcpStream::connect(address).expect("it listens");
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").expect("it reads");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("it answers");
        let (head, page) = answer.split_once("\r\n\r\n").expect("a head and a page");
        assert!(head.starts_with("HTTP/1.0 200") || head.starts_with("HTTP/1.1 200"), "{answer}");
        let series = format::series(page);
        let leads = series.get("baton_coordinator_leading") == Some(&1.0);
        if leads && series.contains_key(r#"baton_matters{group="",grade="critical"}"#) {
            assert!(series["baton_log_entries_total"] > 0.0, "{page}");
            return;
        }
        assert!(begun.elapsed() < PATIENCE, "{page}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until the log has these words, and returns the rest of their line.
async fn said(log: &Path, words: &str) -> String {
    let begun = Instant::now();
    loop {
        let text = fs::read_to_string(log).expect("the log is read");
        if let Some((_, rest)) = text.split_once(words)
            && let Some((line, _)) = rest.split_once('\n')
        {
            return line.to_owned();
        }
        assert!(begun.elapsed() < PATIENCE, "nobody said {words:?}: {text}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
