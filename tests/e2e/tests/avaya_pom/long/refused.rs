//! Data movement can be resumed only while POM is stopped. A request while POM runs is refused before a run begins.

use std::process::Output;

use baton_lab::{
    pom::{AvayaPomLab, GROUP, POM_SERVERS, SERVERS, SERVICE},
    story::{command::newest_run, pom::effects},
};
use baton_test_kit::poll::poll_until;

use crate::{
    driver::{RUN_TIMEOUT, pom, request_run, restart_instance, stop, stop_and_resume},
    planned::switchover_changes_databases_only_after_all_pom_servers_stop,
};

const RESUME: [&str; 5] = ["run", GROUP, "resume-data-movement", "-i", "member=db1"];

/// Counts all changes: starts and stops of POM, and Baton's ALTER statements to all instances.
fn change_counts(pom: &AvayaPomLab) -> (usize, usize) {
    let count_alters = |server: &(&str, &str, u8)| {
        let requests = pom.instances.requests_containing(server.1, "alter ").into_iter();
        requests.filter(|entry| entry.login == "baton").count()
    };
    (effects(pom).expect("POM's journals").len(), SERVERS.iter().map(count_alters).sum())
}

/// Asserts that the request is refused with exit code 5, this error code and all the given strings, and that nothing
/// changed.
fn assert_refused(pom: &AvayaPomLab, requests: impl FnOnce(&AvayaPomLab) -> Output, code: &str, expected: &[&str]) {
    let before = (newest_run(&pom.cluster, GROUP).expect("the runs"), change_counts(pom));
    let output = requests(pom);
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(5), "{message}");
    assert!(
        message.contains(code) && expected.iter().all(|word| message.contains(word)),
        "expected all of {expected:?} in: {message}"
    );
    assert_eq!((newest_run(&pom.cluster, GROUP).expect("the runs"), change_counts(pom)), before, "{message}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resuming_replication_is_refused_while_avaya_pom_is_running() {
    let directory = tempfile::tempdir().expect("a folder");
    let mut pom = pom(directory.path()).await;
    switchover_changes_databases_only_after_all_pom_servers_stop(&mut pom).await;
    restart_instance(&pom, "pomdb1").await;

    let outside = |pom: &AvayaPomLab| {
        pom.cluster.baton(&[&RESUME[..], &["--yes", "--reason", "a test"]].concat()).expect("run baton")
    };
    assert_refused(&pom, outside, "BTN-0105", &["window maintenance"]);
    let remedy = "baton run pom stop";
    let all = [
        "precheck p1",
        "POM is stopped on every POM server",
        "pom1 needs a change",
        "pom2 needs a change",
        "pom3 needs a change",
        remedy,
    ];
    assert_refused(&pom, |pom| request_run(pom, &RESUME), "BTN-0106", &all);
    let plan =
        pom.cluster.baton(&["plan", GROUP, "resume-data-movement", "-i", "member=db1", "--override", "window=x"]);
    let plan = String::from_utf8_lossy(&plan.expect("run baton").stdout).into_owned();
    assert!(plan.contains("BTN-0106"), "the dry run must report the failed precheck: {plan}");

    // The request must also be refused if POM runs on only one server, and if that server's agent is down.
    stop(&pom);
    pom.fleet.service("pom3", SERVICE, "start").await.expect("start POM on pom3");
    assert_refused(&pom, |pom| request_run(pom, &RESUME), "BTN-0106", &["pom3 needs a change: stop POM", remedy]);
    pom.cluster.kill_agent("pom3");
    poll_until(RUN_TIMEOUT, "agent that is gone", || {
        let hosts = pom.cluster.json(&["hosts"])?;
        let host = hosts.as_array().into_iter().flatten().find(|host| host["name"] == "pom3");
        anyhow::ensure!(host.is_some_and(|host| host["connected"] != true), "{hosts}");
        Ok(())
    })
    .expect("the leader knows that the agent is gone");
    assert_refused(&pom, |pom| request_run(pom, &RESUME), "BTN-0106", &["no result from pom3: BTN-0140", remedy]);
    pom.cluster.start_agent(pom.fleet.registry(), "pom3").expect("the agent again");
    pom.cluster.wait_for_agents(&["pom3"], RUN_TIMEOUT).expect("the agent connects");

    // With `--override`, the request is accepted. The runbook then checks again that POM is stopped, and halts before
    // it changes anything.
    let before = change_counts(&pom);
    let run = request_run(&pom, &[&RESUME[..], &["--override", "pom-runs=its server is scrap"]].concat());
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    let run = String::from_utf8_lossy(&run.stdout).trim().to_owned();
    let halted = poll_until(RUN_TIMEOUT, "halt", || {
        let view = pom.cluster.json(&["show", &run])?;
        anyhow::ensure!(view["phase"] == "halted", "{}", view["phase"]);
        Ok(view)
    });
    let reason = halted.expect("halted")["why"].to_string();
    assert!(reason.contains("step p1"), "{reason}");
    assert_eq!(change_counts(&pom), before);
    pom.cluster.json(&["abort", &run, "--reason", "a test"]).expect("aborted");
    poll_until(RUN_TIMEOUT, "end", || {
        anyhow::ensure!(pom.cluster.json(&["show", &run])?["over"] == true, "{run} is not over");
        Ok(())
    })
    .expect("over");

    stop_and_resume(&mut pom).await;
    assert!(POM_SERVERS.iter().all(|server| pom.fleet.is_running(server.0, SERVICE)), "POM runs");
}
