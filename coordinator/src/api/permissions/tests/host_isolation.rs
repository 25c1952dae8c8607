//! Tests which hosts an admin who is restricted to some groups may put into them.

use baton_engine::state::ReplicatedState;
use baton_model::parse::parse_access;
use baton_proto::v1::{ApplyRequest, SourceFile};
use baton_wire::fault::from_status;

use super::{FAILOVER, api_with_shared_hosts, operator};
use crate::{
    authorization::host_access,
    fixtures::{group_file, read_one, stored, with_failover},
};

/// The file of the group `test-shop`, on this host and `lab2`.
fn team_file(host: &str) -> String {
    group_file().replace("shop", "test-shop").replace("db1", host).replace("db2", "lab2")
}

#[test]
fn restricted_admin_may_use_only_own_or_listed_hosts() {
    let listed = ", hosts: [db1, \"lab*\"]";
    for (grant, host, expected) in [
        ("", "lab1", None),
        ("", "db1", Some("team may not use host db1")),
        ("", "unused1", Some("team may not add host unused1")),
        (listed, "db1", None),
        (listed, "lab3", None),
        (listed, "unused1", Some("unused1 of group test-shop: the access file does not list it")),
    ] {
        let access = format!("access:\n  team: {{ role: admin, groups: [\"test-*\"]{grant} }}\n");
        let access = parse_access("access.yaml", &access).expect("a valid access file");
        let mut state = ReplicatedState::default();
        for file in [group_file(), team_file("lab1")] {
            let (group, entry) = stored(&file, FAILOVER);
            state.groups.insert(group.name, entry);
        }

        let groups = [read_one(&with_failover(&team_file(host), FAILOVER))];
        match (host_access::check_apply(&state, &access, "team", &groups), expected) {
            (Some(fault), Some(text)) => assert!(fault.code == "BTN-0341" && fault.message.contains(text), "{fault}"),
            (fault, _) => assert!(fault.is_none() && expected.is_none(), "{host}{grant}: {fault:?}"),
        }

        // The admin may start runs in a group that the admin may apply.
        if expected.is_none() {
            let (group, entry) = stored(&team_file(host), FAILOVER);
            state.groups.insert(group.name.clone(), entry);
            state.access = Some(access.into());
            assert_eq!(host_access::check_run(&state, "team", &group.name), None, "{host}{grant}");
        }
    }
}

#[tokio::test]
async fn apply_and_its_dry_run_refuse_host_of_another_group() {
    let directory = tempfile::tempdir().expect("a directory");
    let api = api_with_shared_hosts(directory.path()).await;
    api.proposer.raise_level().await.expect("the feature level is raised");

    for dry_run in [true, false] {
        let files = with_failover(&team_file("db1"), FAILOVER);
        let files = Vec::from(files.map(|(path, text)| SourceFile { path, text }));
        let request = ApplyRequest { files, dry_run, ..ApplyRequest::default() };
        let Err(refused) = api.apply(operator("team"), request).await else { panic!("the group was applied") };
        assert_eq!(from_status(&refused).expect("a fault").code, "BTN-0341");
    }
}
