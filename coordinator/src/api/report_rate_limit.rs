//! Limits how many agent reports are committed concurrently, so that an agent that floods reports only delays itself.

use std::{collections::HashMap, sync::Arc};

use baton_model::ids::HostName;
use parking_lot::Mutex;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

/// Maximum number of task reports being committed at once, across all agents. Further reports wait in their sessions.
const TOTAL_MAX: usize = 512;
const PER_HOST_MAX: usize = 32;

pub struct AgentReportConcurrencyLimiter {
    all: Arc<Semaphore>,
    /// One semaphore per host. It is keyed by host rather than by session, so that an agent cannot raise its limit by
    /// reconnecting.
    per_host: Mutex<HashMap<HostName, Arc<Semaphore>>>,
}

/// A semaphore permit that allows one agent report to be committed. Dropping it frees the slot.
pub struct AgentReportPermit {
    _host_permit: OwnedSemaphorePermit,
    _global_permit: OwnedSemaphorePermit,
}

impl Default for AgentReportConcurrencyLimiter {
    fn default() -> Self {
        Self { all: Arc::new(Semaphore::new(TOTAL_MAX)), per_host: Mutex::default() }
    }
}

impl AgentReportConcurrencyLimiter {
    pub async fn acquire(&self, host: &HostName) -> Result<AgentReportPermit, AcquireError> {
        // Acquire the per-host semaphore first, so that a host that is over its own limit does not occupy a global slot
        // while it waits.
        let host_permit = self.host_semaphore(host).acquire_owned().await?;
        let global_permit = self.all.clone().acquire_owned().await?;
        Ok(AgentReportPermit { _host_permit: host_permit, _global_permit: global_permit })
    }

    fn host_semaphore(&self, host: &HostName) -> Arc<Semaphore> {
        let mut hosts = self.per_host.lock();
        hosts.entry(host.clone()).or_insert_with(|| Arc::new(Semaphore::new(PER_HOST_MAX))).clone()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn report_flood_from_single_host_does_not_block_others() {
        let permits = AgentReportConcurrencyLimiter::default();
        let [flooder, other] = ["db1", "db2"].map(|name| HostName::new(name).expect("a name"));
        let now = |host: &HostName| permits.acquire(host).now_or_never().and_then(Result::ok);
        let mut held: Vec<AgentReportPermit> = (0..PER_HOST_MAX).map_while(|_| now(&flooder)).collect();
        assert_eq!(held.len(), PER_HOST_MAX);
        assert!(now(&flooder).is_none() && now(&other).is_some());
        held.pop();
        assert!(now(&flooder).is_some());
    }
}
