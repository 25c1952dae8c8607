//! Implements `baton-coordinator --may-restart`. A coordinator may be restarted unattended if its peers are healthy and
//! it is its turn.
//!
//! Machines are often upgraded together. Each coordinator would then see its peers running, and all would stop at once.
//! To prevent this, the coordinators take turns in time slots. A coordinator computes its slot from its position in the
//! member list and from the wall clock. With a wrong clock the slots may overlap, but the peers' health is still
//! checked.

use std::time::Duration;

use baton_engine::level::FeatureLevel;
use baton_model::outcome::Fault;
use baton_platform::{
    address::HostPort,
    clock::Clock,
    identity::IdentityName,
    tls::{ConnectOptions, MtlsConnector},
};
use baton_proto::v1::{ReachedRequest, coordinators_client::CoordinatorsClient};
use futures::future::join_all;
use tonic::transport::Channel;
use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient};

use crate::config::{CoordinatorConfig, CoordinatorMemberConfig};

/// Length of the time slot in which one coordinator may restart. It allows the coordinator to stop, start and catch up.
const SLOT_MS: u64 = 20_000;
/// A coordinator may begin to restart only during this many milliseconds at the start of its time slot. If it asks
/// later, it waits for its next slot.
const START_WINDOW_MS: u64 = 5_000;
/// How many times to check the peers' health before giving up, once per restart slot. The peers may be restarting for
/// an upgrade too.
const MAX_ATTEMPTS: u32 = 2;
/// Timeout for one health check.
const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// Waits for this coordinator's turn to restart, and checks that the cluster stays available during the restart. `name`
/// is this coordinator's name.
pub async fn may_restart(
    config: &CoordinatorConfig,
    name: &str,
    connector: &MtlsConnector,
    clock: &dyn Clock,
) -> Result<(), Fault> {
    check_running_versions(config, connector).await?;

    let position = config.members.values().position(|member| member.name == name).unwrap_or_default() as u64;
    let peers: Vec<&CoordinatorMemberConfig> = config.members.values().filter(|member| member.name != name).collect();
    if peers.is_empty() {
        return Ok(());
    }
    let mut unhealthy = Vec::new();
    for _ in 0..MAX_ATTEMPTS {
        let wait_ms = until_slot_ms(clock.now_unix_ms(), position, peers.len() as u64 + 1);
        if wait_ms > 0 {
            eprintln!("{name} is waiting {} s for its restart slot", wait_ms.div_ceil(1_000));
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        }
        unhealthy = unhealthy_members(&peers, connector).await;
        if unhealthy.is_empty() {
            return Ok(());
        }
        // Sleep until a restart can no longer begin in this time slot, so that the next attempt uses the next slot.
        tokio::time::sleep(Duration::from_millis(START_WINDOW_MS)).await;
    }
    let message = format!(
        "cannot restart this coordinator safely: {} may be down, so the cluster could lose its quorum",
        unhealthy.join(", ")
    );
    Err(Fault::new(btn::RESTART_RISKS_QUORUM, message, "Start the other coordinators, then restart this one."))
}

/// Refuses to roll from a release before [`FeatureLevel::OLDEST_LIVE`], which would stop the last old coordinator.
async fn check_running_versions(config: &CoordinatorConfig, connector: &MtlsConnector) -> Result<(), Fault> {
    let checks = config.members.values().map(|member| async move {
        let mut client = CoordinatorsClient::new(connect(member, connector)?);
        let reply = tokio::time::timeout(HEALTH_CHECK_TIMEOUT, client.reached(ReachedRequest { clock_only: true }));
        let level = FeatureLevel(reply.await.ok()?.ok()?.into_inner().level);
        (level < FeatureLevel::OLDEST_LIVE).then_some(member.name.as_str())
    });
    let outdated = Vec::from_iter(join_all(checks).await.into_iter().flatten());
    if outdated.is_empty() {
        return Ok(());
    }

    let message =
        format!("cannot upgrade one coordinator at a time: the release on {} is older than 0.5.0", outdated.join(", "));
    let remedy = "Upgrade every coordinator and agent to 0.5.0 first, or all at once: see docs/how-to/upgrade.md.";
    Err(Fault::new(btn::LEVEL_TOO_LOW, message, remedy))
}

/// Returns the time until the coordinator at `position` in the member list may restart, or zero if it may restart now.
fn until_slot_ms(now_ms: u64, position: u64, members: u64) -> u64 {
    let round_ms = SLOT_MS * members;
    let since_ms = (now_ms + round_ms - SLOT_MS * position) % round_ms;
    if since_ms < START_WINDOW_MS { 0 } else { round_ms - since_ms }
}

/// The names of the members that do not report a quorum.
async fn unhealthy_members(members: &[&CoordinatorMemberConfig], connector: &MtlsConnector) -> Vec<String> {
    let checks =
        members.iter().map(|member| async move { (!is_healthy(member, connector).await).then(|| member.name.clone()) });
    join_all(checks).await.into_iter().flatten().collect()
}

fn connect(member: &CoordinatorMemberConfig, connector: &MtlsConnector) -> Option<Channel> {
    let (address, name) = (member.address.parse::<HostPort>().ok()?, member.name.parse::<IdentityName>().ok()?);
    // Require the expected name, so that another coordinator at this address does not count.
    let options = ConnectOptions { coordinator: Some(name), ..connector.options().clone() };
    Some(connector.with_options(options).channel(&address))
}

async fn is_healthy(member: &CoordinatorMemberConfig, connector: &MtlsConnector) -> bool {
    let Some(channel) = connect(member, connector) else { return false };
    let mut client = HealthClient::new(channel);
    let response = tokio::time::timeout(HEALTH_CHECK_TIMEOUT, client.check(HealthCheckRequest::default())).await;
    response
        .is_ok_and(|response| response.is_ok_and(|response| response.into_inner().status() == ServingStatus::Serving))
}

#[cfg(test)]
mod tests {
    use std::{net::TcpListener, sync::Arc};

    use baton_platform::{
        ca::{CaOptions, CertificateAuthority, CertificateOptions},
        clock::SystemClock,
        dial::TcpDialer,
        tls::{ReloadableTlsIdentity, install_crypto_provider},
    };

    use super::*;

    #[tokio::test]
    async fn check_before_restart_counts_unreachable_peer_as_unhealthy() {
        install_crypto_provider();
        let directory = tempfile::tempdir().expect("a directory");
        let (path, clock) = (directory.path().join("c1"), SystemClock::new());
        let options = CaOptions::named("test".parse().expect("a name"));
        let ca = CertificateAuthority::create(&directory.path().join("ca"), &options, &clock);
        let (name, here) = ("c1".parse().expect("a name"), ["127.0.0.1".to_owned()]);
        let issued = ca.expect("a CA").issue_coordinator(&name, &here, &CertificateOptions::default(), &clock);
        issued.expect("issued").write(&path).expect("written");
        let tls = ReloadableTlsIdentity::load(path).expect("an identity");
        let connector = MtlsConnector::new(Arc::new(TcpDialer), tls, ConnectOptions::default());
        // Bind a port and close it at once, to get an address where nothing listens.
        let port = TcpListener::bind("127.0.0.1:0").expect("a port").local_addr().expect("an address");
        let member = CoordinatorMemberConfig { name: "c2".to_owned(), address: port.to_string() };
        assert_eq!(unhealthy_members(&[&member], &connector).await, ["c2"]);
    }

    #[test]
    fn coordinators_are_assigned_non_overlapping_restart_times() {
        for members in [2, 3, 5] {
            for now_ms in (0..SLOT_MS * members * 2).step_by(500) {
                let begins = |position| now_ms + until_slot_ms(now_ms, position, members);
                let mut all: Vec<u64> = (0..members).map(begins).collect();
                all.sort_unstable();
                let min_gap = all.windows(2).map(|two| two[1] - two[0]).min().expect("at least two members");
                assert!(min_gap >= SLOT_MS - START_WINDOW_MS, "{members} members at {now_ms}: {all:?}");
                assert!(
                    all.iter().all(|begins| begins - now_ms < SLOT_MS * members),
                    "every member gets a slot within one round"
                );
            }
        }
    }
}
