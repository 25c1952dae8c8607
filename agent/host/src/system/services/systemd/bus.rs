//! The systemd D-Bus interfaces that the agent uses. Every call has a timeout. If systemd rejects a call, the error
//! tells the operator how to fix the cause.

use std::time::Duration;

use baton_model::outcome::Fault;
use zbus::OwnedObjectPath;

/// Timeout for one D-Bus call.
const DBUS_CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A condition or assertion that systemd checks before it starts a unit. The fields are: the name, such as
/// `AssertPathExists`; whether it is a triggering check, of which only one must pass; whether it is negated; its
/// parameter; and its last result, which is negative if it failed.
pub(super) type SystemdUnitStartCheck = (String, bool, bool, String, i32);

#[zbus::proxy(
    interface = "org.freedesktop.systemd1.Manager",
    default_service = "org.freedesktop.systemd1",
    default_path = "/org/freedesktop/systemd1"
)]
pub(super) trait Manager {
    fn subscribe(&self) -> zbus::Result<()>;
    fn load_unit(&self, name: &str) -> zbus::Result<OwnedObjectPath>;
    fn start_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    fn stop_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    /// Like `stop_unit`, without waiting for a reply.
    #[zbus(name = "StopUnit", no_reply)]
    fn queue_stop(&self, name: &str, mode: &str) -> zbus::Result<()>;
    fn restart_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    fn reload_unit(&self, name: &str, mode: &str) -> zbus::Result<OwnedObjectPath>;
    fn kill_unit(&self, name: &str, who: &str, signal: i32) -> zbus::Result<()>;
    fn get_unit_processes(&self, name: &str) -> zbus::Result<Vec<(String, u32, String)>>;
    /// Reloads all unit files, like `systemctl daemon-reload`.
    fn reload(&self) -> zbus::Result<()>;
    #[zbus(signal)]
    fn job_removed(&self, id: u32, job: OwnedObjectPath, unit: String, result: String) -> zbus::Result<()>;
    #[zbus(property)]
    fn version(&self) -> zbus::Result<String>;
}

#[zbus::proxy(interface = "org.freedesktop.systemd1.Unit", default_service = "org.freedesktop.systemd1")]
pub(super) trait Unit {
    /// Keeps the unit loaded while this connection is open, so that systemd remembers its last start. Requires root and
    /// systemd 230 or later.
    #[zbus(name = "Ref")]
    fn hold(&self) -> zbus::Result<()>;
    #[zbus(property)]
    fn id(&self) -> zbus::Result<String>;
    #[zbus(property)]
    fn active_state(&self) -> zbus::Result<String>;
    #[zbus(property)]
    fn sub_state(&self) -> zbus::Result<String>;
    #[zbus(property)]
    fn load_state(&self) -> zbus::Result<String>;
    #[zbus(property)]
    fn unit_file_state(&self) -> zbus::Result<String>;
    #[zbus(property)]
    fn can_reload(&self) -> zbus::Result<bool>;
    /// The file from which the unit was generated, such as an init script.
    #[zbus(property)]
    fn source_path(&self) -> zbus::Result<String>;
    /// Units that are `PartOf` this one.
    #[zbus(property)]
    fn consists_of(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property)]
    fn wants(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property)]
    fn requires(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property)]
    fn binds_to(&self) -> zbus::Result<Vec<String>>;
    /// The units that this unit keeps running. Requires systemd 249 or later; see [`empty_if_unsupported`].
    #[zbus(property)]
    fn upholds(&self) -> zbus::Result<Vec<String>>;
    /// Sockets, timers and paths that start the unit.
    #[zbus(property)]
    fn triggered_by(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property)]
    fn wanted_by(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property)]
    fn required_by(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property)]
    fn bound_by(&self) -> zbus::Result<Vec<String>>;
    /// The units that keep this unit running. Requires systemd 249 or later; see [`empty_if_unsupported`].
    #[zbus(property)]
    fn upheld_by(&self) -> zbus::Result<Vec<String>>;
    #[zbus(property)]
    fn condition_result(&self) -> zbus::Result<bool>;
    /// When the unit's last start began, whether or not it succeeded.
    #[zbus(property)]
    fn inactive_exit_timestamp_monotonic(&self) -> zbus::Result<u64>;
    /// When the unit's start conditions were last checked. Zero if they have not been checked since the unit was
    /// loaded.
    #[zbus(property)]
    fn condition_timestamp_monotonic(&self) -> zbus::Result<u64>;
    #[zbus(property)]
    fn conditions(&self) -> zbus::Result<Vec<SystemdUnitStartCheck>>;
    #[zbus(property)]
    fn asserts(&self) -> zbus::Result<Vec<SystemdUnitStartCheck>>;
    #[zbus(property)]
    fn assert_result(&self) -> zbus::Result<bool>;
    #[zbus(property)]
    fn assert_timestamp(&self) -> zbus::Result<u64>;
    /// Whether the unit's files have changed since systemd read them.
    #[zbus(property)]
    fn need_daemon_reload(&self) -> zbus::Result<bool>;
    #[zbus(property)]
    fn job(&self) -> zbus::Result<(u32, OwnedObjectPath)>;
}

#[zbus::proxy(interface = "org.freedesktop.systemd1.Service", default_service = "org.freedesktop.systemd1")]
pub(super) trait Service {
    #[zbus(property, name = "Type")]
    fn kind(&self) -> zbus::Result<String>;
    #[zbus(property)]
    fn remain_after_exit(&self) -> zbus::Result<bool>;
    /// The result of the service's last run: `success`, `exit-code`, `timeout`, `start-limit-hit`.
    #[zbus(property)]
    fn result(&self) -> zbus::Result<String>;
    #[zbus(property)]
    fn control_group(&self) -> zbus::Result<String>;
    #[zbus(property, name = "MainPID")]
    fn main_pid(&self) -> zbus::Result<u32>;
    /// The restart policy: `no`, `always`, `on-success`, `on-failure`.
    #[zbus(property)]
    fn restart(&self) -> zbus::Result<String>;
    /// Exit codes and signals that prevent a restart, regardless of `restart`.
    #[zbus(property)]
    fn restart_prevent_exit_status(&self) -> zbus::Result<(Vec<i32>, Vec<i32>)>;
}

pub(super) async fn call_systemd<T>(operation: &str, call: impl Future<Output = zbus::Result<T>>) -> Result<T, Fault> {
    match tokio::time::timeout(DBUS_CALL_TIMEOUT, call).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(dbus_fault(operation, &error)),
        Err(_) => Err(bus_failure(operation, "no response within 10s")),
    }
}

/// Reads a unit-list property, returning an empty list if this systemd is too old to have it.
pub(super) async fn empty_if_unsupported(
    units: impl Future<Output = zbus::Result<Vec<String>>>,
) -> zbus::Result<Vec<String>> {
    match units.await {
        Err(zbus::Error::FDO(error)) if matches!(*error, zbus::fdo::Error::UnknownProperty(_)) => Ok(Vec::new()),
        result => result,
    }
}

/// Converts a D-Bus error to a fault, distinguishing systemd's rejections from bus errors.
fn dbus_fault(operation: &str, error: &zbus::Error) -> Fault {
    let (Some(name), Some(description)) = (systemd_error_name(error), error.description()) else {
        return bus_failure(operation, &error.to_string());
    };
    let remedy = match name {
        "UnitMasked" => "The unit is masked. To allow it to start, run \"systemctl unmask\" on the host.",
        _ => "Run \"systemctl status\" for the unit on the host, fix the cause, then retry the step.",
    };
    Fault::new(
        btn::SYSTEMD_REFUSED,
        format!("systemd refused to {operation}: {}.", description.trim_end_matches('.')),
        remedy,
    )
}

/// Returns the D-Bus error name without the `org.freedesktop.systemd1.` prefix, or `None` if the error did not come
/// from systemd.
pub(super) fn systemd_error_name(error: &zbus::Error) -> Option<&str> {
    match error {
        zbus::Error::MethodError(name, _, _) => name.as_str().strip_prefix("org.freedesktop.systemd1."),
        _ => None,
    }
}

pub(super) fn bus_failure(operation: &str, error: &str) -> Fault {
    Fault::new(
        btn::NO_SYSTEMD,
        format!("cannot ask systemd to {operation}: {error}."),
        "Check that the system bus (dbus) is running and that the agent's user may manage services, or \
         choose another service manager with the \"manager\" parameter.",
    )
}
