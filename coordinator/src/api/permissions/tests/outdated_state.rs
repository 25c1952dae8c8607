//! Tests what the API advises and refuses when agents have seen newer state than the coordinators.

use std::{path::Path, sync::Arc};

use baton_model::ids::{GroupName, HostName};
use baton_proto::v1::{ClusterRequest, GroupMarks, HighWaterMarks};
use baton_wire::fault::from_status;
use serde_json::Value;

use super::operator;
use crate::{
    agents::sessions::AgentInfo,
    api::{gate::StateFreshness, operator::OperatorApi, views::tests::api},
    authorization::VisibleGroups,
    fixtures::group_file,
};

fn shop() -> GroupName {
    "shop".parse().expect("a name")
}

async fn api_at_epoch_1(directory: &Path) -> OperatorApi {
    let api = api(directory, &group_file()).await;
    api.proposer.raise_level().await.expect("the feature level is raised");
    api
}

/// `primary` is empty unless the host was the primary in that epoch.
fn marks_of_epoch_2(primary: &str) -> HighWaterMarks {
    let group = GroupMarks { group: "shop".to_owned(), epoch: 2, last_run: 0, primary: primary.to_owned() };
    HighWaterMarks { groups: vec![group], ..HighWaterMarks::default() }
}

fn connect_agent(api: &OperatorApi, host: &str, marks: HighWaterMarks) {
    let host: HostName = host.parse().expect("a name");
    let session = api.sessions.open(&host, Default::default());
    let info = AgentInfo {
        connected_coordinators: vec!["c1".to_owned()],
        high_water_marks: Some(Arc::new(marks)),
        ..AgentInfo::default()
    };
    api.sessions.record_agent_info(&host, session.id, info);
}

fn alerts_of(document: &[u8]) -> Value {
    serde_json::from_slice::<Value>(document).expect("a document")["matters"].take()
}

fn recovery_preview(unheard: u32) -> ClusterRequest {
    ClusterRequest { dry_run: true, unheard, ..ClusterRequest::default() }
}

#[tokio::test]
async fn coordinator_that_missed_a_recovery_advises_starting_the_survivor() {
    let directory = tempfile::tempdir().expect("a directory");
    let api = api_at_epoch_1(directory.path()).await;
    for host in ["db1", "db2"] {
        connect_agent(&api, host, HighWaterMarks { generation: 11, leader: "c3".to_owned(), ..marks_of_epoch_2("") });
    }

    let status = api.status(&VisibleGroups::default()).await.expect("a status");
    let group = api.group(&shop(), StateFreshness::Current).await.expect("a status");
    for document in [status, group] {
        let alerts = alerts_of(&document).to_string();
        assert!(alerts.contains("was recovered on c3") && !alerts.contains("cluster recover"), "{alerts}");
    }

    let refused = api.check_recovered(&operator("ana"), "", &shop(), false).await.expect_err("the state is outdated");
    let fault = from_status(&refused).expect("a fault");
    assert_eq!(fault.code, "BTN-0203");
    assert!(fault.message.contains("start c3") && !fault.to_string().contains("cluster recover"), "{fault}");

    let preview = api.recover(operator("ana"), recovery_preview(0)).await.expect("a preview").plan;
    assert!(preview.iter().any(|line| line.contains("already recovered on c3")), "{preview:?}");
}

#[tokio::test]
async fn primary_is_not_confirmed_against_the_reports_of_agents() {
    let directory = tempfile::tempdir().expect("a directory");
    let api = api_at_epoch_1(directory.path()).await;

    for (host, primary, expected) in
        [("db1", "", "a was not the primary in epoch 2"), ("db2", "b", "b was the last primary")]
    {
        connect_agent(&api, host, marks_of_epoch_2(primary));
        api.recovery().check_hosts().await;

        let refused = api.check_confirm_primary(&shop(), &"a".parse().expect("a name")).expect_err(expected);
        let fault = from_status(&refused).expect("a fault");
        assert_eq!(fault.code, "BTN-0294");
        assert!(fault.message.contains(expected), "{fault}");
    }
}

mod slow {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn suggested_recovery_is_accepted_while_a_host_is_down() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api_at_epoch_1(directory.path()).await;
        connect_agent(&api, "db2", marks_of_epoch_2("b"));
        while !api.sessions.is_warmed_up() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }

        let alerts = alerts_of(&api.status(&VisibleGroups::default()).await.expect("a status"));
        let allows_for_db1 = |alert: &&Value| {
            alert["command"] == "baton cluster recover --unreachable-agents 1 --reason …"
                && alert["says"].to_string().contains("from db1")
        };
        assert_eq!(alerts.as_array().expect("alerts").iter().filter(allows_for_db1).count(), 2, "{alerts}");

        api.recover(operator("ana"), recovery_preview(0)).await.expect_err("db1 has not reported");
        api.recover(operator("ana"), recovery_preview(1)).await.expect("the suggested command is accepted");
    }
}
