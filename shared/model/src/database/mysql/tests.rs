//! Tests what status says about MariaDB and MySQL servers.

use super::*;

pub(super) fn set(text: &str) -> GtidSet {
    text.parse().unwrap()
}

/// The server "a".
pub(super) fn primary(executed: &str) -> MySqlState {
    let (address, origin) = ("a".to_owned(), "a".to_owned());
    MySqlState { address, origin, server_id: 1, is_writable: true, executed: set(executed), ..MySqlState::default() }
}

/// The server "b", which replicates from "a".
pub(super) fn replica(executed: &str, received: &str) -> MySqlState {
    let channel = ReplicationChannel {
        source_host: "a".into(),
        source_server_id: 1,
        receiver: ReceiverState::Connected,
        is_applying: true,
        received: set(received),
        uses_gtids: true,
        ..ReplicationChannel::default()
    };
    let (address, origin) = ("b".to_owned(), "b".to_owned());
    MySqlState { address, origin, server_id: 2, is_writable: false, replica: Some(channel), ..primary(executed) }
}

fn read(own: &MySqlState, primary: &MySqlState) -> ServerReport {
    let (host, data, primary) = ("h".parse().unwrap(), json!(own), json!(primary));
    MySql.read(&ServerSample { host: &host, data: &data, primary: Some(&primary), peers: &[], databases: &[] }).unwrap()
}

fn semi_sync(is_waiting: bool, replicas: u32) -> SemiSyncState {
    let settings =
        SemiSyncSettings { timeout_ms: 60_000, after_commit: false, replica_count: 1, waits_without_replica: true };
    SemiSyncState { source: Some(settings), is_waiting, replicas, acknowledges: true }
}

fn feed(received: &str) -> Vec<ReplicationChannel> {
    vec![ReplicationChannel { name: "feed".into(), received: set(received), ..ReplicationChannel::default() }]
}

#[test]
fn replica_ahead_of_primarys_last_sample_is_healthy() {
    let source = MySqlState { other_channels: feed("x:1-3"), ..primary("z:1-5,a:1-10,x:1-3") };
    assert_eq!(read(&replica("z:1-5,a:1-20,x:1-9", ""), &source).status.state, ReplicationState::Replicating);
}

#[test]
fn unfit_replica_is_broken_for_a_named_reason() {
    let healthy = || replica("a:1-10", "a:1-10");
    let with_channel = |change: fn(&mut ReplicationChannel)| {
        let mut own = healthy();
        change(own.replica.as_mut().unwrap());
        own
    };
    let named = vec![ReplicationChannel { name: "own".into(), ..healthy().replica.unwrap() }];

    for (own, reason) in [
        (replica("a:1-10,b:1", ""), "errant transaction b:1,"),
        (replica("a:1-10,z:6", ""), "errant transaction z:6,"),
        (MySqlState { other_channels: feed("x:1"), ..replica("a:1-10,x:1", "") }, "x:1 from the channel \"feed\""),
        (MySqlState { replica: None, other_channels: named, ..healthy() }, "through the channel \"own\""),
        (MySqlState { replica: None, ..healthy() }, "not configured"),
        (MySqlState { unsupported: Some("Galera".into()), ..healthy() }, "use Galera"),
        (MySqlState { semi_sync: semi_sync(true, 0), ..healthy() }, "rpl_semi_sync_source_enabled off"),
        (with_channel(|own| own.source_server_id = 3), "not the primary"),
        (with_channel(|own| own.may_have_dropped_relay_log = true), "dropped its relay log"),
        (with_channel(|own| own.receiver = ReceiverState::Stopped), "I/O thread is not running"),
    ] {
        let status = read(&own, &primary("a:1-10")).status;
        assert!(status.state == ReplicationState::Broken && status.reason.contains(reason), "{reason}: {status:?}");
    }

    let clustered = MySqlState { unsupported: Some("Group Replication".into()), ..primary("a:1-10") };
    assert!(read(&healthy(), &clustered).status.reason.contains("Group Replication"));
    let connecting = with_channel(|own| own.receiver = ReceiverState::Connecting);
    let refused =
        with_channel(|own| (own.receiver, own.receiver_error) = (ReceiverState::Stopped, Some("1236".into())));
    let repointed = with_channel(|own| (own.receiver, own.source_server_id) = (ReceiverState::Connecting, 3));
    for own in [connecting, refused, repointed] {
        assert_eq!(read(&own, &primary("a:1-10")).status.state, ReplicationState::Disconnected);
    }
}

#[test]
fn overtaken_commit_on_former_primary_is_reported() {
    let (flavor, last_gtid) = (MySqlFlavor::MariaDb, Some(set("0-1-20")));
    let own = MySqlState { flavor, last_gtid, origin: "0-2".into(), ..replica("0-2-12,0-1-20", "") };
    for (executed, problems) in [("0-2-10,0-1-20", 1), ("0-2-12,0-1-20", 0), ("0-1-20", 0)] {
        let status = read(&own, &primary(executed)).status;
        assert_eq!((status.state, status.database_problems.len()), (ReplicationState::Replicating, problems));
    }
}

#[test]
fn account_is_missing_only_after_replica_has_caught_up() {
    let with_accounts = |state: MySqlState, names: &[&str]| {
        let accounts = names.iter().map(|name| (*name).to_owned()).collect();
        let catalog = MySqlCatalog { accounts, since: state.position().count(), ..MySqlCatalog::default() };
        MySqlState { catalog: Some(catalog), ..state }
    };
    let mut data = json!(with_accounts(primary("a:1-20"), &["app"]));
    MySql.carry_over(&mut data, Some(&json!(with_accounts(primary("a:1-10"), &["app"]))));
    let source = parse(&data).unwrap();

    for (own, is_missing) in [
        (with_accounts(replica("a:1-10", ""), &[]), true),
        (with_accounts(replica("a:1-9", ""), &[]), false),
        (with_accounts(replica("a:1-10", ""), &["app", "own"]), false),
        (replica("a:1-10", ""), false),
    ] {
        let report = read(&own, &source);
        assert_eq!(report.drawback.is_some(), is_missing, "{own:?}");
        assert_eq!(report.status.state, ReplicationState::Replicating);
    }
}

#[test]
fn primary_without_acknowledgements_is_blocked_or_asynchronous() {
    for (state, expected) in [
        (semi_sync(true, 1), (false, false)),
        (semi_sync(true, 0), (true, false)),
        (semi_sync(false, 0), (false, true)),
    ] {
        let own = MySqlState { semi_sync: state, ..primary("a:1") };
        let report = read(&own, &own);
        assert_eq!((report.blocked_commits.is_some(), report.asynchronous_fallback.is_some()), expected);
    }
}

#[test]
fn oversized_sample_keeps_vital_state() {
    let own = MySqlState { warnings: vec!["x".repeat(5000); 1000], ..replica("a:1-10", "a:1-10") };
    let mut data = json!(own);
    <dyn Database>::shrink_if_too_large(&MySql, &mut data);

    assert!(data.to_string().len() <= crate::group::SAMPLE_BYTES_MAX);
    assert_eq!(MySqlState { warnings: own.warnings.clone(), ..parse(&data).unwrap() }, own);
}
