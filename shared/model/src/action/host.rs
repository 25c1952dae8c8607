//! An action that checks a host's free disk space, free memory and CPU load.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{spec::spec, validate::check_path};
use crate::size::ByteSize;

/// Checks that the host has enough free disk space and memory, and is not overloaded.
///
/// - Policy: no entry is needed, because no file is opened.
/// - Registers: `disk_bytes`, `disk_free_bytes`, `memory_bytes`, `memory_free_bytes`, `processors` and `load`.
///
/// Without limits, the action only registers the values. Write a size like `20GiB`, `1.5TB` or `500M`, or as a number
/// of bytes. The number can come from an earlier step:
///
/// ```yaml
/// - on: new.database
///   sql.query: { connection: primary, sql: "select pg_database_size('shop') as bytes" }
///   register: shop
/// - on: new.database
///   host.room: { path: /var/backups, free: "${shop.rows[0].bytes}" }
/// ```
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HostResourcesParams {
    /// An existing file or directory on the file system to check.
    #[serde(default)]
    pub path: Option<String>,
    /// Minimum disk space available to non-root users. Requires `path`.
    #[serde(default)]
    pub free: Option<ByteSize>,
    /// Minimum available memory.
    #[serde(default)]
    pub memory: Option<ByteSize>,
    /// Maximum one-minute load average per processor.
    #[serde(default)]
    pub load: Option<f64>,
}

spec! {
    HostResourcesParams = "host.room", ReadOnly, level: 4, timeout: 60, [];
    // Querying free space opens no file.
    policy: |_, _| {};
    check: |p, name| match (&p.path, p.free) {
        (None, Some(_)) => Some((format!("{name} sets \"free\" without a path"), "add path")),
        (at, _) => check_path(name, at.as_deref()?),
    };
}
