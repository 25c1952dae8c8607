//! Tests of the `wait.*` actions, using real sockets and programs.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use baton_model::{action::wait::ReadinessProbe, outcome::DryRunObservation};
use baton_test_kit::poll::wait_for;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use super::probe::{ProbeOutcome, run_probe_with_resolver};
use crate::test_support::ActionTestFixture;
use crate::test_support::loopback::{StaticDnsResolver, UnresponsiveListener};
use crate::{action::ActionFailure, test_binder::action, test_support::ports::reserve_port};

const LONG: Duration = Duration::from_secs(20);

async fn free_port() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

#[tokio::test]
async fn wait_tcp_reports_progress_until_port_opens() {
    let fixture = ActionTestFixture::new();
    let port = reserve_port();
    let wait = action("wait.tcp", json!({ "host": "127.0.0.1", "port": port, "every": "20ms" }));
    let (context, mut notes) = fixture.context_with_notes("1", LONG);
    assert!(matches!(wait.observe(&context).await.unwrap(), DryRunObservation::Differs { .. }));
    let (effect, _listener) = tokio::join!(wait.act(&context), async {
        let note = notes.recv().await.unwrap();
        assert_eq!(note.note, format!("127.0.0.1:{port} refuses connections"));
        TcpListener::bind(("127.0.0.1", port)).await.unwrap()
    });
    assert_eq!(effect.unwrap().summary, format!("127.0.0.1:{port} accepts connections"));
}

#[tokio::test]
async fn waiting_for_port_to_close_succeeds_when_connection_is_refused() {
    let fixture = ActionTestFixture::new();
    let (listener, port) = free_port().await;
    let wait = action("wait.tcp", json!({ "host": "127.0.0.1", "port": port, "closed": true, "every": "20ms" }));
    let (context, mut notes) = fixture.context_with_notes("1", LONG);
    let (effect, ()) = tokio::join!(wait.act(&context), async {
        assert!(notes.recv().await.unwrap().note.ends_with("accepts connections"));
        drop(listener);
    });
    assert!(effect.unwrap().summary.ends_with("refuses connections"));
}

#[tokio::test]
async fn wait_timeout_error_includes_last_result() {
    let fixture = ActionTestFixture::new();
    let script = fixture.script("never", "echo not today; exit 7");
    let wait = action("wait.until", json!({ "argv": [script], "every": "200ms" }));
    let failure = wait.act(&fixture.context("1", Duration::from_secs(2))).await.unwrap_err();
    let ActionFailure::Failed(fault) = failure else { panic!("{failure}") };
    assert_eq!(fault.code, "BTN-0541");
    assert!(fault.message.contains("exit code 7, \"not today\""), "{fault}");
}

#[tokio::test]
async fn wait_timeout_reports_last_completed_check_when_command_hangs() {
    let fixture = ActionTestFixture::new();
    let script =
        fixture.script("once", "d=${0%/*}; if [ -e $d/been ]; then exec sleep 1000; fi; touch $d/been; exit 9");
    let wait = action("wait.until", json!({ "argv": [script], "every": "20ms" }));
    let failure = wait.act(&fixture.context("1", Duration::from_secs(3))).await.unwrap_err();
    assert!(failure.to_string().contains("exit code 9"), "{failure}");
}

#[tokio::test]
async fn wait_http_requires_matching_status_and_body() {
    let fixture = ActionTestFixture::new();
    let (listener, port) = free_port().await;
    let server = tokio::spawn(async move {
        let answers = [
            "503 Busy\r\nContent-Length: 0\r\n\r\n",
            "200 OK\r\nContent-Length: 8\r\n\r\nstarting",
            "200 OK\r\n\r\nall up",
        ];
        for answer in answers {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = vec![0; 1024];
            let read = stream.read(&mut request).await.unwrap();
            let request = String::from_utf8_lossy(&request[..read]).into_owned();
            assert!(
                request.starts_with("GET /ready?x=1 HTTP/1.1\r\n")
                    && request.contains(&format!("Host: 127.0.0.1:{port}\r\n"))
            );
            stream.write_all(format!("HTTP/1.1 {answer}").as_bytes()).await.unwrap();
        }
    });
    let wait = action(
        "wait.http",
        json!({ "url": format!("http://127.0.0.1:{port}/ready?x=1"), "body_contains": "up", "every": "20ms" }),
    );
    let (context, mut notes) = fixture.context_with_notes("1", LONG);
    assert!(wait.act(&context).await.unwrap().summary.ends_with("returned status 200"));
    assert!(notes.recv().await.unwrap().note.ends_with("returned status 503, expected 200"));
    assert!(notes.recv().await.unwrap().note.ends_with("does not contain \"up\""));
    server.await.unwrap();
}

#[tokio::test]
async fn wait_pause_lasts_configured_duration() {
    let started = std::time::Instant::now();
    let pause = action("wait.pause", json!({ "lasts": "150ms" }));
    pause.act(&ActionTestFixture::new().context("1", LONG)).await.unwrap();
    assert!(started.elapsed() >= Duration::from_millis(150));
}

#[tokio::test]
async fn cancelled_wait_returns_immediately() {
    let fixture = ActionTestFixture::new();
    let wait =
        action("wait.until", json!({ "argv": [fixture.script("never", "touch $0.ran; exit 1")], "every": "1h" }));
    let context = fixture.context("1", Duration::from_secs(3600));
    let (failure, ()) = tokio::join!(wait.act(&context), async {
        wait_for(|| fixture.path("never.ran").exists()).await;
        fixture.cancel.cancel();
    });
    assert!(matches!(failure.unwrap_err(), ActionFailure::Failed(_)));
}

#[tokio::test]
async fn wait_http_accepts_configured_non_200_status() {
    let fixture = ActionTestFixture::new();
    let (listener, port) = free_port().await;
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            if stream.read(&mut [0; 1024]).await.is_ok_and(|read| read > 0) {
                stream.write_all(b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n").await.unwrap();
            }
        }
    });
    for (status, holds) in [(503, true), (200, false)] {
        let wait = action("wait.http", json!({ "url": format!("http://127.0.0.1:{port}/"), "status": status }));
        let observed = wait.observe(&fixture.context("1", LONG)).await.unwrap();
        assert_eq!(matches!(observed, DryRunObservation::InPlace { .. }), holds, "{status}: {observed:?}");
    }
}

#[tokio::test]
async fn waits_respect_configured_poll_interval() {
    let fixture = ActionTestFixture::new();
    let script = fixture.script("ask", "echo asked >> $0.log; exit 1");
    let (listener, port) = free_port().await;
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = calls.clone();
    tokio::spawn(async move {
        loop {
            drop(listener.accept().await.unwrap());
            counted.fetch_add(1, Ordering::Relaxed);
        }
    });
    let waits = [
        ("wait.tcp", json!({ "host": "127.0.0.1", "port": port, "closed": true, "every": "1h" })),
        ("wait.http", json!({ "url": format!("http://127.0.0.1:{port}/"), "every": "1h" })),
        ("wait.until", json!({ "argv": [script], "every": "1h" })),
    ];
    // Each action should poll at most once, because of `every: 1h`. With the default interval, it would poll three
    // times within this timeout.
    let context = fixture.context("1", Duration::from_millis(1200));
    let all = waits.map(|(name, params)| action(name, params));
    futures::future::join_all(all.iter().map(|wait| wait.act(&context))).await;
    assert!(calls.load(Ordering::Relaxed) <= 2, "{calls:?}");
    assert!(std::fs::read_to_string(fixture.path("ask.log")).unwrap_or_default().lines().count() <= 1);
}

fn network_probes() -> [ReadinessProbe; 2] {
    [json!({ "tcp": { "host": "db", "port": 1 } }), json!({ "http": { "url": "http://db:1/" } })]
        .map(|probe| serde_json::from_value(probe).unwrap())
}

#[tokio::test]
async fn probe_falls_back_to_second_resolved_address() {
    let fixture = ActionTestFixture::new();
    let unresponsive = UnresponsiveListener::start().await;
    let serving = TcpListener::bind("127.0.0.2:0").await.unwrap();
    let resolver = StaticDnsResolver(vec![unresponsive.address, serving.local_addr().unwrap()]);
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = serving.accept().await.unwrap();
            if stream.read(&mut [0; 1024]).await.is_ok_and(|read| read > 0) {
                stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await.unwrap();
            }
        }
    });
    for probe in network_probes() {
        let answer = run_probe_with_resolver(&resolver, &probe, LONG, &fixture.context("1", LONG)).await;
        assert!(matches!(answer, ProbeOutcome::Passed(_)), "{answer:?}");
    }
}

#[tokio::test]
async fn probe_is_reported_as_not_run_when_dns_lookup_fails() {
    let fixture = ActionTestFixture::new();
    for probe in network_probes() {
        let answer =
            run_probe_with_resolver(&StaticDnsResolver(Vec::new()), &probe, LONG, &fixture.context("1", LONG)).await;
        assert!(matches!(&answer, ProbeOutcome::NotRun(why) if why.contains("db has no address")), "{answer:?}");
    }
}
