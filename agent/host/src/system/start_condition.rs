//! Start permits are files that a systemd unit checks for before it starts. There is one file for each component that
//! may start on this host.
//!
//! The agent creates and removes the files (`agent/src/fencing/start_permits.rs`). When the agent itself starts a unit,
//! it waits for the file first.

use std::{fmt, path::PathBuf};

use async_trait::async_trait;
use baton_model::ids::{ComponentName, GroupName};

/// The root directory of the start permits, with a subdirectory per group and a file per component. A flat
/// `group.component` name would be ambiguous, because names may contain dots.
pub const PERMIT_DIRECTORY: &str = "/run/baton-agent/serve";

/// Identifies a start permit file by group name and component name.
pub type StartPermitKey = (GroupName, ComponentName);

/// Creates and removes the start permit files.
#[async_trait]
pub trait StartPermitProvider: fmt::Debug + Send + Sync {
    /// Converts a path as written in a systemd unit to the path at which this process can access the same file.
    fn local_path(&self, path: &str) -> PathBuf;
    /// Returns the reason why a component may not start on this host. Returns `None` if it may start now, or will be
    /// allowed to soon.
    fn denial_reason(&self, key: &StartPermitKey) -> Option<String>;
    /// If the service belongs to an exclusive component that must not run on this host, returns the reason. Used for
    /// Windows services, which cannot require a permit file.
    fn service_denial_reason(&self, service: &str) -> Option<String>;
    /// Waits until the component's start permit file exists, or returns the reason why the component may not start.
    /// Used for systemd units that check that file.
    async fn wait_until_granted(&self, key: &StartPermitKey) -> Result<(), String>;
}

/// Returns the path of a component's start permit file, as it appears in a systemd unit.
pub fn path((group, component): &StartPermitKey) -> String {
    format!("{PERMIT_DIRECTORY}/{group}/{component}")
}

/// Returns the group and component to which a start permit path belongs.
pub fn key(path: &str) -> Option<StartPermitKey> {
    let (group, component) = path.strip_prefix(PERMIT_DIRECTORY)?.strip_prefix('/')?.split_once('/')?;
    Some((group.parse().ok()?, component.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_permit_path_parses_back_to_group_and_component() {
        // Without a directory per group, both of these components would map to the file name `a.b.c`.
        for (group, name) in [("a", "b.c"), ("a.b", "c")] {
            let component: StartPermitKey = (group.parse().expect("a name"), name.parse().expect("a name"));
            assert_eq!(key(&path(&component)), Some(component));
        }
        assert_eq!(key("/run/baton-agent/server/a/b"), None);
    }
}
