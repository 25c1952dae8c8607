//! Tests for the leader's per-channel delivery state and its lifetime.

use std::fs;

use baton_engine::command::{DefinitionSource, RaisedAlert};
use baton_log::{RaftNode, RaftOptions, StorageOptions};
use baton_model::{notifications::NotificationSeverity, time::Moment};

use super::{channel_state::MAX_RETRY_DELAY, *};
use crate::notifications::delivery::tests::test_sender;

/// Creates the notifier of a single coordinator that is the leader.
async fn notifier(directory: &std::path::Path) -> AlertNotifier {
    let unreachable_peer = |_: u64, node: &RaftNode| Err(format!("{node} is not there"));
    let storage = StorageOptions::file(directory.join("log.redb"));
    let log = RaftLog::open(RaftOptions::new(1, "c1"), storage, StateReplica::default(), unreachable_peer)
        .await
        .expect("the Raft log opens");
    let node = RaftNode { name: "c1".to_owned(), address: "127.0.0.1:1".to_owned() };
    log.initialize([(1, node)].into()).await.expect("a cluster");
    log.leadership().wait_for(|leadership| leadership.ready).await.expect("the node becomes leader");
    AlertNotifier::new(log.clone(), RaftProposer::standalone(log, "c1"), test_sender(""), "c1".to_owned())
}

/// Applies a notifications file and parses it as the leader does.
async fn apply_config(notifier: &AlertNotifier, text: &str) -> Arc<NotificationConfig> {
    let source = DefinitionSource { path: "notices.yaml".to_owned(), text: text.to_owned() };
    let define = LogCommand::DefineNotices { source, events: false };
    notifier.proposer.propose_own("", define).await.expect("the notifications file is applied");
    notifier.current_config().expect("the file is valid")
}

#[tokio::test]
async fn applying_new_notification_config_resets_channel_failures() {
    let directory = tempfile::tempdir().expect("a directory");
    let notifier = notifier(directory.path()).await;
    // The channel's secret does not exist, so no connection is made.
    let wrong = "notices: shop\nchannels: { chat: { webhook: \"${secret('none')}\" } }\n";
    let (file, chat) = (apply_config(&notifier, wrong).await, "chat".parse().expect("a name"));
    let fail = async |times: u32| {
        for _ in 0..times {
            notifier.send(0, &file, &chat, Vec::new()).await;
        }
    };
    fail(FAILURE_THRESHOLD).await;
    assert_eq!(notifier.failing_channels().len(), 1);
    notifier.lock().next_ping_at = Some(Instant::now() + MAX_RETRY_DELAY);

    apply_config(&notifier, "notices: shop\nchannels: { page: { webhook: https://a.example/ } }\n").await;
    assert_eq!((notifier.failing_channels(), notifier.lock().next_ping_at), (Vec::new(), None));
    // Deliveries that were in flight for the old file are ignored.
    fail(FAILURE_THRESHOLD).await;
    assert!(notifier.failing_channels().is_empty());
}

/// Regression test: a leader that had lost quorum used to resend the same mail every second until quorum returned.
#[tokio::test]
async fn leader_without_quorum_does_not_resend_delivered_notification() {
    let directory = tempfile::tempdir().expect("a directory");
    let programs = test_sender("[notices]\nprograms = [\"/bin/sh\"]\n");
    let notifier = AlertNotifier { sender: programs, ..notifier(directory.path()).await };
    let taken = directory.path().join("taken");
    let pager = format!("{{ program: [/bin/sh, -c, 'echo taken >> \"$0\"', {taken:?}] }}");
    let file = apply_config(&notifier, &format!("notices: shop\nchannels: {{ pager: {pager} }}\n")).await;
    let raise_alert = async |key: &str| {
        let (key, says) = (key.to_owned(), "condition holds".to_owned());
        let begun = vec![RaisedAlert {
            key,
            grade: NotificationSeverity::Critical,
            group: None,
            since: Moment(1),
            says,
            command: None,
        }];
        let raise_alert = LogCommand::NoteMatters { begun, ended: Vec::new(), forgotten: Vec::new() };
        notifier.proposer.propose_own("", raise_alert).await.expect("the alert is recorded");
    };
    let deliver = async || {
        notifier.deliver_pending(0, &file);
        while notifier.lock().channels.values().any(|line| line.busy) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        fs::read_to_string(&taken).expect("the notification was delivered").lines().count()
    };
    raise_alert("pom/serving/db").await;
    assert_eq!((deliver().await, deliver().await), (1, 1));
    raise_alert("pom/run").await;
    notifier.log.shutdown().await;
    assert_eq!((deliver().await, deliver().await, deliver().await), (2, 2, 2));
}

/// Regression test: alert scans could be 20 seconds apart, so a notification that was due after 5 seconds arrived after
/// 40.
#[test]
fn pause_between_alert_scans_grows_with_scan_time_up_to_limit() {
    let paused = [10, 300, 2_100].map(|took| scan_delay(Duration::from_millis(took)).as_millis());
    assert_eq!(paused, [2_000, 3_000, 5_000]);
}
mod slow {

    use baton_status::alert::AlertSeverity;

    use super::*;
    use crate::fixtures::{UNFENCED, stored};

    struct FailedProbe;

    #[async_trait]
    impl AlertSource for FailedProbe {
        async fn alerts(&self) -> Vec<Alert> {
            vec![Alert {
                key: "shop/serving/db".to_owned(),
                grade: AlertSeverity::Critical,
                group: "shop".parse().ok(),
                since: Some(Moment(1)),
                says: "db has failed with Zprx7tq4".to_owned(),
                command: None,
            }]
        }

        async fn unverified_keys(&self) -> BTreeSet<String> {
            BTreeSet::new()
        }
    }

    /// The end of an alert is sent with its stored text, perhaps after the password has left the files.
    #[tokio::test]
    async fn alert_is_stored_without_passwords() {
        let directory = tempfile::tempdir().expect("a directory");
        let notifier = notifier(directory.path()).await;
        let file =
            apply_config(&notifier, "notices: shop\nchannels: { page: { webhook: https://a.example/ } }\n").await;
        let text = format!("{}vars: {{ db_password: Zprx7tq4 }}\n", UNFENCED.replace("mode: on", "mode: observe"));
        let (group, state) = stored(&text, "runbook: failover\nkind: forced\nsteps:\n  - role.transfer: {}\n");
        let definition = (*state.definition).clone();
        let define = LogCommand::DefineGroup { group: group.name, definition, as_before: None };
        notifier.proposer.propose_own("", define).await.expect("the group is applied");

        let says = loop {
            notifier.record_alerts(&file, &FailedProbe).await;
            let noted = notifier.log.with(|replica| replica.state.notices.as_ref()?.noted.values().next().cloned());
            match noted {
                Some(alert) => break alert.says,
                None => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        };
        assert_eq!(says, "db has failed with [hidden]");
    }
}
