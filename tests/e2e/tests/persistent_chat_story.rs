//! Runs the `cargo lab persistent-chat` scenario with all its checks. Also tests an unavailable backup file share, and
//! aborting a failover or failback partway through.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::bail;
use baton_lab::{
    cluster::BatonBinaries,
    horizon,
    persistent_chat::{DATABASE, GROUP, PersistentChatLab, PersistentChatSite},
    sqlserver::{
        SqlServerWriter,
        control::{StatementFault, StatementFaultKind},
    },
    story::{
        self, RunOutputVerbosity, ScenarioReporter,
        persistent_chat::{first_failure, follow, start_run},
    },
};
use baton_test_kit::poll::poll_until;
use serde_json::Value;

#[path = "persistent_chat_story/contract.rs"]
mod contract;
#[path = "persistent_chat_story/protection.rs"]
mod protection;
#[path = "persistent_chat_story/standby_health.rs"]
mod standby_health;
#[path = "persistent_chat_story/status.rs"]
mod status;

const TIMEOUT: Duration = Duration::from_secs(60);
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

async fn build(directory: &Path, standby: bool) -> PersistentChatLab {
    let helper = horizon::find_lab_binary().expect("cargo builds baton-lab before this test");
    let binaries = BatonBinaries::locate().expect("the programs");
    PersistentChatLab::build(directory, helper, binaries, standby, |_| {}).await.expect("build the test environment")
}

/// Follows a run until a confirmation prompt contains the given text. Confirms all other prompts.
fn wait_for_prompt(chat: &PersistentChatLab, run: &str, expected: &str) -> Value {
    let started = Instant::now();
    loop {
        let view = chat.cluster.json(&["show", run]).expect("a view");
        let waiting_step = view["steps"].as_array().into_iter().flatten().find(|step| step["state"] == "waiting");
        match waiting_step.and_then(|step| step["question"].as_str()) {
            Some(question) if question.contains(expected) => return view,
            Some(_) => drop(chat.cluster.baton(&["confirm", run, "--reason", "seen"])),
            None => {}
        }
        assert!(started.elapsed() < TIMEOUT && view["over"] != true, "no prompt contained {expected:?}: {view}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Aborts the run and waits for the rollback. `phase` is the expected final phase.
fn abort(chat: &PersistentChatLab, run: &str, phase: &str) {
    chat.cluster.json(&["abort", run, "--reason", "not like this"]).expect("aborted");
    let view = poll_until(TIMEOUT, "end", || {
        let view = chat.cluster.json(&["show", run])?;
        if view["over"] == true { Ok(view) } else { bail!("{}", view["phase"]) }
    });
    let view = view.expect("an end");
    assert_eq!(view["phase"], phase, "{}", view["why"]);
}

fn assert_succeeds(chat: &PersistentChatLab, reporter: &ScenarioReporter, run: &str) -> Value {
    let view = follow(chat, reporter, RunOutputVerbosity::Quiet, run).expect("an end");
    assert_eq!(view["phase"], "succeeded", "{} {}", view["why"], first_failure(&view));
    view
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn interrupted_persistent_chat_failover_and_failback_are_rolled_back() {
        let (dead, new) = (PersistentChatSite::Atlanta, PersistentChatSite::Dallas);
        let directory = tempfile::tempdir().expect("a folder");
        let mut chat = build(directory.path(), false).await;
        let reporter = ScenarioReporter::new("persistent-chat");
        let writer = SqlServerWriter::start(vec![chat.endpoint(dead)], WRITE_INTERVAL);
        let (_, covered) = chat.take_five_uncopied_backups(&writer).await.expect("five log backups");
        let record = writer.stop().await;
        let last = record.acknowledged.iter().chain(&record.unknown).max().copied().expect("rows");
        let shipped = chat.shipped_to(new).expect("msdb");
        let [one, two] = dead.chat();
        chat.crash(&[dead.database(), one, two]).expect("the power cut");

        // Chat servers may be active at a different site from the database only if the link between the sites has low
        // latency. The group file declares such a link with the variable named `near`.
        let original = fs::read_to_string(chat.group_file.path()).expect("the group");
        let servers = format!("active_servers={},{}", new.chat()[0], dead.chat()[0]);
        let plan = || chat.cluster.baton(&["plan", GROUP, "failover", "-i", &servers]).expect("run baton");
        let refused = plan();
        assert!(String::from_utf8_lossy(&refused.stderr).contains("BTN-0139"), "Atlanta is not near: {refused:?}");
        chat.group_file.apply_overrides(&chat.cluster, "vars: { near: { dallas: [atlanta] } }").expect("applied");
        let planned = plan();
        assert!(
            String::from_utf8_lossy(&planned.stdout).contains("Set the active servers"),
            "Atlanta is near: {planned:?}"
        );
        chat.group_file.write(&original).expect("written");
        chat.group_file.apply(&chat.cluster, "a test").expect("applied");

        // Make the backup file share unavailable, as if its site had been lost. Before the run changes anything, it
        // must show which backups are missing and ask the operator to decide.
        let (share, away) = (chat.share(), chat.fleet.directory().join("away"));
        fs::rename(&share, &away).expect("the share goes");
        let failover =
            ["failover", GROUP, standby_health::ACCEPT, standby_health::IS_OFF, "--reason", "Atlanta is lost"];
        let run = start_run(&chat, &reporter, &failover).expect("a run");
        let view = wait_for_prompt(&chat, &run, "cannot be read");
        assert!(view.to_string().contains("nothing was copied"), "{view}");
        assert_eq!(chat.shipped_to(new).expect("msdb"), shipped, "log shipping must still be configured");
        abort(&chat, &run, "aborted");
        fs::rename(&away, &share).expect("the share is back");

        // Make the restore of a log backup fail. By then the run has already removed the log shipping configuration, so
        // aborting the run must set it up again.
        let refuse = |instance: String, statement: &str| StatementFault {
            instance: Some(instance),
            statement: statement.to_owned(),
            times: None,
            what: StatementFaultKind::Refuse { number: 3201, text: None },
        };
        chat.control().add_fault(refuse(new.instance(), "RESTORE LOG")).expect("a fault");
        let run = start_run(&chat, &reporter, &failover).expect("a run");
        let view = follow(&chat, &reporter, RunOutputVerbosity::Quiet, &run).expect("a halt");
        assert_eq!(view["phase"], "halted", "{}", view["why"]);
        assert!(chat.shipped_to(new).expect("msdb").is_none(), "log shipping is removed by then");
        abort(&chat, &run, "aborted");
        assert_eq!(chat.shipped_to(new).expect("msdb"), shipped, "log shipping is as it was");
        chat.control().heal().expect("healed");
        let run = start_run(&chat, &reporter, &failover).expect("a run");
        assert_succeeds(&chat, &reporter, &run);
        assert!(covered.is_subset(&chat.rows(new).expect("rows")));

        // Make the failback fail before Baton records the new primary.
        chat.boot(dead).await.expect("Atlanta is back");
        let writer = SqlServerWriter::start_after(vec![chat.endpoint(new)], WRITE_INTERVAL, last);
        writer.wait_for_writes(10, TIMEOUT).await.expect("writes");
        chat.control().add_fault(refuse(dead.instance(), "RESTORE LOG")).expect("a fault");
        let run = start_run(&chat, &reporter, &["run", GROUP, "failback", "--reason", "home"]).expect("a run");
        let view = follow(&chat, &reporter, RunOutputVerbosity::Quiet, &run).expect("a rollback");
        assert_eq!(view["phase"], "aborted", "{}", view["why"]);
        assert_eq!(chat.topology().active().expect("the topology"), new.chat());
        writer.wait_for_writes(10, TIMEOUT).await.expect("Dallas' mgc is open again");
        chat.control().heal().expect("healed");
        let again = ["run", GROUP, "failback", "-i", "attempt=2", "--reason", "home"];
        let run = start_run(&chat, &reporter, &again).expect("a run");
        assert_succeeds(&chat, &reporter, &run);
        let record = writer.stop().await;
        assert_eq!(record.acknowledged.difference(&chat.rows(dead).expect("rows")).count(), 0, "nothing is lost");
        assert_eq!(
            chat.restore_history(new, DATABASE).expect("msdb").last().map(|one| one.kind),
            Some('L'),
            "shipping works"
        );
    }

    mod release {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn persistent_chat_scenario_passes_all_checks() {
            let directory = tempfile::tempdir().expect("a folder");
            let mut chat = build(directory.path(), true).await;
            let mut reporter = ScenarioReporter::new("persistent-chat");
            story::persistent_chat::run_scenario(&mut chat, &mut reporter, RunOutputVerbosity::Quiet)
                .await
                .expect("the scenario completes");
            assert!(reporter.finish(), "{}", reporter.record.table());
            assert_eq!(reporter.record.runs.len(), 3, "{}", reporter.record.table());
        }
    }
}
