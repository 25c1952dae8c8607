//! Start permits: files under /run that must exist before systemd starts a primary-only service.
//!
//! While the file is missing, systemd refuses to start the unit, whether at boot, for an operator, or for a monitoring
//! tool. /run is empty after boot, so nothing starts until a coordinator has confirmed this host's role. Since systemd
//! 254, automatic restarts (`Restart=`) skip this check. The agent therefore queues a stop job before it kills a unit.
//!
//! Only the fencing supervisor creates and removes the files. It removes a component's file before stopping the
//! component. A runbook step that starts a component waits for the file to appear.
//!
//! `start_conditions.rs` makes units require the files, and `host/start_condition.rs` defines their paths.

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use baton_model::assignment::RoleAssignment;
use tokio::time::Instant;

use super::start_conditions::drop_in;
use crate::{
    host_state::{ComponentKey, ComponentStartPermission},
    state::shared_state::SharedHostState,
    system::start_condition::{PERMIT_DIRECTORY, StartPermitProvider, path},
};

/// How long a service start waits for its permit file. The command to start the service can arrive before the messages
/// that assign and confirm this host's role.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a service start waits for its permit file if this host is not primary. A message that promotes the host may
/// still be in flight.
const DENIED_TIMEOUT: Duration = Duration::from_secs(1);
/// Poll interval for the permit file.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Manages the start permit files. Clones share state.
#[derive(Clone)]
pub struct StartPermitFiles {
    root: PathBuf,
    host_state: SharedHostState,
    /// Whether the last update failed, so that the error is logged only once.
    failing: Arc<AtomicBool>,
}

impl fmt::Debug for StartPermitFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StartPermitFiles").field("root", &self.root).finish_non_exhaustive()
    }
}

impl StartPermitFiles {
    /// `root` is the directory at which this process sees the host's /.
    pub fn new(root: PathBuf, host_state: SharedHostState) -> Self {
        Self { root, host_state, failing: Arc::default() }
    }

    /// Creates the permit directory, which enables the writing of permit files. Called as soon as any systemd unit
    /// requires a permit.
    pub fn open(&self) -> io::Result<()> {
        fs::create_dir_all(self.local_path(PERMIT_DIRECTORY))
    }

    /// Creates a permit file for each component that may start, and removes the file of each component that must not.
    /// /run is in memory, so this never blocks on a disk.
    pub(crate) fn sync_files(&self, permissions: &[(ComponentKey, ComponentStartPermission)]) {
        let mut failure = None;
        for (key, permission) in permissions {
            let path = self.local_path(&path(key));
            let result = match permission {
                ComponentStartPermission::Granted if path.exists() => Ok(()),
                ComponentStartPermission::Granted => create_permit(&path),
                ComponentStartPermission::Unconfirmed => Ok(()),
                ComponentStartPermission::Denied(_) => fs::remove_file(&path),
            };
            match result {
                // Ignore a missing path: either the permit file was already absent, or no systemd unit uses permits.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => failure = Some((path, error)),
                Ok(()) => {}
            }
        }
        let failed = self.failing.swap(failure.is_some(), Ordering::Relaxed);
        if let Some((path, error)) = failure.filter(|_| !failed) {
            tracing::error!(%error, file = %path.display(), "cannot update a systemd start permit file");
        }
    }

    fn permit_exists(&self, key: &ComponentKey) -> bool {
        self.local_path(&path(key)).exists()
    }
}

#[async_trait]
impl StartPermitProvider for StartPermitFiles {
    fn local_path(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    fn denial_reason(&self, key: &ComponentKey) -> Option<String> {
        let group = &key.0;
        match self.host_state.read(|state, now_ms| state.permission(key, now_ms)) {
            Some(ComponentStartPermission::Granted) => None,
            Some(ComponentStartPermission::Denied(reason)) => Some(reason.describe(group)),
            Some(ComponentStartPermission::Unconfirmed) | None if self.permit_exists(key) => None,
            Some(ComponentStartPermission::Unconfirmed) => {
                Some(format!("no coordinator has confirmed this host's role in {group} since the agent started"))
            }
            None => Some(format!("this host has no such component in group {group}")),
        }
    }

    fn service_denial_reason(&self, service: &str) -> Option<String> {
        self.host_state.read(|state, now_ms| {
            let mut components = super::start_conditions::components_of_service(state.assigned(), service);
            components.find_map(|key| match state.permission(&key, now_ms)? {
                ComponentStartPermission::Denied(reason) => Some(reason.describe(&key.0)),
                ComponentStartPermission::Granted | ComponentStartPermission::Unconfirmed => None,
            })
        })
    }

    async fn wait_until_granted(&self, key: &ComponentKey) -> Result<(), String> {
        if let Err(error) = self.open() {
            return Err(format!("cannot create {PERMIT_DIRECTORY}: {error}"));
        }
        let started = Instant::now();
        loop {
            let denial = self.denial_reason(key);
            if denial.is_none() && self.permit_exists(key) {
                return Ok(());
            }
            let permission = self.host_state.read(|state, now_ms| state.permission(key, now_ms));
            let timeout = if let Some(ComponentStartPermission::Denied(_)) = permission {
                DENIED_TIMEOUT
            } else {
                PERMIT_TIMEOUT
            };
            if started.elapsed() >= timeout {
                return Err(denial.unwrap_or_else(|| format!("permit file {} does not exist", path(key))));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Creates the permit files of a group without the fencing supervisor, which may not be running.
pub fn grant_all(root: &Path, assignment: &RoleAssignment) -> io::Result<()> {
    let local = |path: &str| root.join(path.trim_start_matches('/'));
    if drop_in::list(&local(drop_in::UNIT_DIRECTORY))?.is_empty() {
        return Ok(());
    }

    fs::create_dir_all(local(PERMIT_DIRECTORY))?;
    let mut keys = assignment.components.iter().map(|own| (assignment.group.clone(), own.component.clone()));
    keys.try_for_each(|key| create_permit(&local(&path(&key))))
}

fn create_permit(path: &Path) -> io::Result<()> {
    if let Some(group) = path.parent()
        && let Err(error) = fs::create_dir(group)
        && error.kind() != io::ErrorKind::AlreadyExists
    {
        return Err(error);
    }
    fs::File::create(path).map(drop)
}

#[cfg(test)]
mod tests {
    use baton_model::{
        assignment::{AssignedComponent, HostRole, RoleAssignment, StopAction},
        ids::Epoch,
    };
    use baton_platform::clock::ManualClock;

    use super::*;
    use crate::{
        host_state::ComponentStopReason,
        ledger::{JournalContents, StoredRoleAssignments},
    };

    #[test]
    fn start_permit_files_are_updated_when_permissions_change() {
        let root = tempfile::tempdir().expect("a directory");
        let host_state = SharedHostState::new(Arc::new(ManualClock::at_unix_ms(0)), &JournalContents::default());
        let permits = StartPermitFiles::new(root.path().to_owned(), host_state);
        let keys = [("a", "b.c"), ("a.b", "c")];
        let keys: [ComponentKey; 2] =
            keys.map(|(group, name)| (group.parse().expect("a name"), name.parse().expect("a name")));
        let sync_and_check = |first: ComponentStartPermission, second: ComponentStartPermission| {
            permits.sync_files(&[(keys[0].clone(), first), (keys[1].clone(), second)]);
            keys.each_ref().map(|key| permits.permit_exists(key))
        };
        let (granted, unconfirmed, denied) = (
            ComponentStartPermission::Granted,
            ComponentStartPermission::Unconfirmed,
            ComponentStartPermission::Denied(ComponentStopReason::LeaseExpired),
        );
        assert_eq!(sync_and_check(granted, denied), [false, false]);
        assert!(!root.path().join("run").exists(), "no unit requires a permit yet");
        permits.open().expect("made");
        assert_eq!(sync_and_check(granted, denied), [true, false]);
        assert_eq!(sync_and_check(unconfirmed, granted), [true, true]);
        assert_eq!(sync_and_check(denied, unconfirmed), [false, true]);
    }

    #[test]
    fn exclusive_windows_service_is_denied_on_standby() {
        let stop = StopAction { action: "service.stop".into(), params: serde_json::json!({ "name": "SQLAgent" }) };
        let assignment = RoleAssignment {
            group: "shop".parse().expect("a name"),
            epoch: Epoch(3),
            index: 10,
            member: None,
            part: HostRole::Standby,
            lease: None,
            components: vec![AssignedComponent { stop: Some(stop), ..crate::test_support::exclusive_component() }],
            forced: false,
            fast_detection: None,
            failsafe_standbys: Default::default(),
            supervision: Default::default(),
        };
        let assigned = Arc::new(StoredRoleAssignments { generation: 1, index: 10, list: vec![assignment] });
        let journal = JournalContents { assigned, ..JournalContents::default() };
        let host_state = SharedHostState::new(Arc::new(ManualClock::at_unix_ms(0)), &journal);
        let permits = StartPermitFiles::new(PathBuf::new(), host_state);
        assert_eq!(permits.service_denial_reason("sqlagent").as_deref(), Some("this host is not primary of shop"));
        assert_eq!(permits.service_denial_reason("other"), None);
    }
}
