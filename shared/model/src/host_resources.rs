//! The memory and load that an agent reports of its host.

use serde::{Deserialize, Serialize};

/// A host's memory and CPU load.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct HostResources {
    pub memory_bytes: u64,
    /// The memory available to processes.
    pub memory_free_bytes: u64,
    pub processors: u32,
    /// The load average of the last minute.
    pub load: f64,
}
