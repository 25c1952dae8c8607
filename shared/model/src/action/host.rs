//! Checks a host's free resources: disk space, memory and CPU load.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::size::ByteSize;

/// Checks free disk space, memory and load. Without limits, it only reports the values.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HostResourcesParams {
    /// An existing file or directory on the file system to check.
    #[serde(default)]
    pub path: Option<String>,
    /// Minimum disk space available to non-root users.
    #[serde(default)]
    pub free: Option<ByteSize>,
    /// Minimum available memory.
    #[serde(default)]
    pub memory: Option<ByteSize>,
    /// Maximum one-minute load average per processor.
    #[serde(default)]
    pub load: Option<f64>,
}
