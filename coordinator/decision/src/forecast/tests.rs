//! Tests the parts of the forecast that need no database: the command, the choice of a target and the quorum.

use baton_engine::state::MemberUnavailability;

use super::*;
use crate::fixtures::{snapshot_of, stored};

const GROUP: &str = "group: shop
primary: a
members:
  a: { site: east, hosts: { database: db1 } }
  b: { site: east, hosts: { database: db2 } }
  c: { site: west, hosts: { database: db3 } }
hosts: { db1: { address: 10.0.0.1 }, db2: { address: 10.0.0.2 }, db3: { address: db3.example.org } }
components:
  db: { on: database, probe: { service: { name: db } } }
runbooks: { failover: failover.yaml }
stateless: true
automatic: { mode: on, any: [db], for: 20s, runbook: failover, two_primaries: accepted }
";
const FAILOVER: &str = "runbook: failover\nkind: forced\nsteps:\n  - role.transfer: {}\n  - { on: new.database, service.start: { name: db } }\n";

/// Builds coordinators from their addresses and sites.
fn coordinators(places: [(&str, Option<&str>); 3]) -> Vec<VotingCoordinator> {
    let coordinator = |((address, site), number): ((&str, Option<&str>), u8)| VotingCoordinator {
        name: format!("c{number}"),
        address: format!("{address}:7400"),
        site: site.map(|site| site.parse().expect("a name")),
        is_up: true,
        ..VotingCoordinator::default()
    };
    places.into_iter().zip(1..).map(coordinator).collect()
}

fn elsewhere() -> Vec<VotingCoordinator> {
    coordinators([("10.0.9.1", Some("west")); 3])
}

fn forecast_lines(
    file: &str,
    coordinators: &[VotingCoordinator],
    change: impl FnOnce(&mut state::Group),
) -> Vec<String> {
    let (definition, mut group) = stored(file, FAILOVER);
    change(&mut group);
    let standings = group.standings.clone();
    let mut snapshot = snapshot_of(group);
    snapshot.now = Moment(1_000_000);
    let is_gone = |host: &HostName| definition.member_of(host).is_some_and(|own| standings.contains_key(own));
    snapshot.observed.connected.retain(|host| !is_gone(host));
    let input = ForecastInput {
        snapshot: &snapshot,
        failed: &FailedRecoveries::default(),
        failing_samples: &[],
        coordinators,
        fencing_obstacle: None,
    };
    forecast(&input).iter().map(ToString::to_string).collect()
}

#[test]
fn forecast_prefers_local_target_unless_site_is_lost() {
    assert_eq!(
        forecast_lines(GROUP, &elsewhere(), |_| {}),
        [
            "if the server of a fails: automatic failover to b, no data loss, at least 21s",
            "if host db1 is lost: automatic failover to b, no data loss, at least 21s",
            "if site east is lost: automatic failover to c, no data loss, at least 21s",
        ]
    );
}

#[test]
fn manual_forecast_names_command_and_reason() {
    let lines = forecast_lines(&GROUP.replace("mode: on", "mode: observe"), &elsewhere(), |_| {});
    assert!(
        lines[2].contains("run \"baton failover shop --to c --override lease=…\"")
            && lines[0].ends_with("mode: observe"),
        "{lines:?}"
    );
}

#[test]
fn service_stays_down_without_usable_standby() {
    let lines = forecast_lines(GROUP, &elsewhere(), |group| {
        let lost = MemberUnavailability::Lost { since: Moment(1), why: "scrapped".to_owned() };
        group.standings.insert("c".parse().expect("a name"), lost);
    });
    assert_eq!(lines[2], "if site east is lost: the service stays down; no usable standby would be left");
}

#[test]
fn forecast_counts_coordinators_on_lost_hosts_and_sites() {
    let site_line = |places| forecast_lines(GROUP, &coordinators(places), |_| {}).remove(2);
    let forced = "run \"baton cluster force-quorum c3 --gone c1,c2";
    for (places, expected) in [
        ([("10.0.0.1", None), ("db2.example.org", None), ("db3.example.org", None)], forced),
        ([("10.0.9.1", Some("east")), ("10.0.9.2", Some("East")), ("10.0.9.3", None)], forced),
        ([("10.0.9.1", Some("east")); 3], "no coordinator survives"),
        ([("10.0.0.1", None), ("10.0.9.2", None), ("db3.example.org", None)], "survives with c2 (no site)"),
    ] {
        assert!(site_line(places).contains(expected), "{places:?}: {}", site_line(places));
    }
    assert!(site_line([("10.0.0.1", None), ("10.0.9.2", Some("eest")), ("db3", None)]).ends_with("c2 (site eest)"));
}

#[test]
fn host_loss_costs_quorum_while_another_coordinator_is_down() {
    let mut all = coordinators([("10.0.0.1", None), ("10.0.0.2", None), ("db3", None)]);
    all[2].is_up = false;
    let lines = forecast_lines(GROUP, &all, |_| {});
    assert!(lines[0].contains("automatic failover") && lines[1].contains("with 1 of 3 left"), "{lines:?}");
}

#[test]
fn forecast_omits_standby_that_the_only_possible_leader_lacks() {
    let mut all = coordinators([("10.0.0.1", None), ("10.0.0.2", None), ("db3", None)]);
    all[0].is_leader = true;
    all[1].missing_agents = Arc::new(["db2", "db3"].map(|host| HostName::new(host).expect("a name")).into());
    let lines = forecast_lines(GROUP, &all, |_| {});
    assert!(lines[1].contains("automatic failover to b"), "c3 would lead: {lines:?}");

    all[2].unreachable_voters = vec!["c2".to_owned()];
    let lines = forecast_lines(GROUP, &all, |_| {});
    assert!(lines[0].contains("automatic failover to b") && lines[1].contains("stays down"), "{lines:?}");

    all[1].missing_agents = Arc::default();
    all[1].unreachable_voters = vec!["c3".to_owned()];
    let lines = forecast_lines(GROUP, &all, |_| {});
    assert!(lines[1].contains("c2, c3 cannot reach each other"), "{lines:?}");
}

#[test]
fn required_power_fencing_needs_an_operator_when_the_site_is_lost() {
    for required in [true, false] {
        let file = format!("{GROUP}vars: {{ power_fence: {{ required: {required} }} }}\n");
        let lines = forecast_lines(&file, &elsewhere(), |_| {});
        let halts: Vec<bool> = lines.iter().map(|line| line.contains("skips the power-off")).collect();
        assert_eq!(halts, [false, false, required], "{lines:#?}");
    }
}
