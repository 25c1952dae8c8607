//! Ways to move a service to the other host: a switchover, or an automatic failover after a fault.

use anyhow::Result;
use baton_lab::namespaces::network::COORDINATORS;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::{group::member, host::AGENT, service::PackagedService, world::VirtualHostTestEnvironment};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoleChangeScenario {
    Planned,
    /// A switchover during which the old primary's agent is killed.
    AgentKilled,
    /// The primary's host loses power. Once the other host is serving, the old primary boots again and starts all its
    /// enabled systemd units.
    PowerCut,
    /// The primary's host is unreachable for all coordinators, but not for clients.
    NetworkCut,
    /// The server's processes are killed.
    ServerKilled,
}

const ALL: [RoleChangeScenario; 5] = [
    RoleChangeScenario::Planned,
    RoleChangeScenario::AgentKilled,
    RoleChangeScenario::PowerCut,
    RoleChangeScenario::NetworkCut,
    RoleChangeScenario::ServerKilled,
];

/// Returns `count` scenarios. The first two are always a switchover and a power failure, so that even a short test
/// includes a reboot. The rest are random.
pub fn choose_moves(seed: u64, count: usize) -> Vec<RoleChangeScenario> {
    let mut rng = StdRng::seed_from_u64(seed);
    let random_moves = std::iter::repeat_with(|| ALL[rng.random_range(0..ALL.len())]);
    [RoleChangeScenario::Planned, RoleChangeScenario::PowerCut].into_iter().chain(random_moves).take(count).collect()
}

impl VirtualHostTestEnvironment {
    /// Moves a service to the other host, then repairs the injected fault. `server` is the systemd unit that owns the
    /// service's processes.
    pub fn move_service(&mut self, step: RoleChangeScenario, service: &PackagedService, server: &str) -> Result<()> {
        let (old, to) = (self.current_host(service), member(self.other_host(service)));
        let switchover = ["switchover", service.name, "--to", to, "--yes", "--reason", "a test"];
        match step {
            RoleChangeScenario::Planned => {
                self.run_cli(&switchover)?;
                self.wait_until_moved(service)
            }
            RoleChangeScenario::AgentKilled => {
                self.run_cli(&[&switchover[..], &["--detach"][..]].concat())?;
                self.run_on_host(old, &["systemctl", "kill", "--signal=KILL", AGENT])?;
                self.wait_until_moved(service)
            }
            RoleChangeScenario::PowerCut => {
                self.cut_power(old)?;
                self.wait_until_moved(service)?;
                self.restore_power(old)
            }
            RoleChangeScenario::NetworkCut => {
                COORDINATORS.iter().try_for_each(|coordinator| self.network.cut(old, coordinator))?;
                self.wait_until_moved(service)?;
                self.network.heal()
            }
            RoleChangeScenario::ServerKilled => {
                self.run_on_host(old, &["systemctl", "kill", "--signal=KILL", server])?;
                self.wait_until_moved(service)
            }
        }
    }
}
