//! The operations of the Windows Service Control Manager that the agent uses, as a trait, so that the code above it is
//! tested on Linux too.

use std::{fmt, io};

use crate::system::services::ServiceStateChangeStream;

/// The state that a service last reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScmServiceState {
    Stopped,
    Starting,
    Stopping,
    Running,
    Paused,
    PausingOrResuming,
}

/// How a stopped service ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScmExit {
    /// It reported success, or has not been started since the last boot.
    Clean,
    /// It reported this error.
    Failed(String),
    /// Its process exited without reporting that the service had stopped.
    Crashed,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScmServiceStatus {
    pub state: ScmServiceState,
    pub pid: Option<i32>,
    /// False if other services may run in the same process, as in `svchost.exe`.
    pub has_own_process: bool,
    pub accepts_stop: bool,
    pub exit: ScmExit,
    pub checkpoint: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScmStartType {
    Automatic,
    Manual,
    Disabled,
}

/// When a service's recovery actions may start it again. A recovery command counts as a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScmRestartPolicy {
    Never,
    AfterCrash,
    /// Also after the service has stopped itself with an error.
    AfterAnyFailure,
    /// The recovery actions cannot be read.
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScmServiceConfig {
    pub start_type: ScmStartType,
    pub restart: ScmRestartPolicy,
}

/// The side effects of stopping a service, which its next start reverts. The record outlives runs, agent restarts and
/// reboots.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScmStopRecord {
    /// The dependent services that were stopped, in the order in which they must stop.
    pub dependents: Vec<String>,
    /// The service's start type before the agent disabled it.
    pub start_type: Option<ScmStartType>,
}

/// The errors that the agent handles differently from others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScmErrorKind {
    DoesNotExist,
    MarkedForDeletion,
    AlreadyRunning,
    NotActive,
    Disabled,
    /// The service is in a state in which no request can be sent to it.
    Busy,
    /// The service does not currently accept this request.
    NotAccepted,
    Other,
}

#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct ScmError {
    pub kind: ScmErrorKind,
    pub text: String,
}

impl From<io::Error> for ScmError {
    /// The numbers are those of `winerror.h`.
    fn from(error: io::Error) -> Self {
        let kind = match error.raw_os_error() {
            Some(1052) => ScmErrorKind::NotAccepted,
            Some(1056) => ScmErrorKind::AlreadyRunning,
            Some(1058) => ScmErrorKind::Disabled,
            Some(1060) => ScmErrorKind::DoesNotExist,
            Some(1061) => ScmErrorKind::Busy,
            Some(1062) => ScmErrorKind::NotActive,
            Some(1072) => ScmErrorKind::MarkedForDeletion,
            _ => ScmErrorKind::Other,
        };
        Self { kind, text: error.to_string() }
    }
}

/// Every method except `changes` may block.
pub trait ScmApi: fmt::Debug + Send + Sync {
    fn status(&self, name: &str) -> io::Result<ScmServiceStatus>;
    fn config(&self, name: &str) -> io::Result<ScmServiceConfig>;
    /// The services that depend on this one, directly or not, in the order in which they must stop.
    fn dependents(&self, name: &str) -> io::Result<Vec<String>>;
    /// The name of the failover cluster resource that manages the service, if any.
    fn cluster_resource(&self, name: &str) -> io::Result<Option<String>>;
    /// Returns as soon as the start has begun.
    fn start(&self, name: &str) -> io::Result<()>;
    /// Returns as soon as the service has received the request.
    fn stop(&self, name: &str) -> io::Result<()>;
    fn set_start_type(&self, name: &str, start_type: ScmStartType) -> io::Result<()>;
    fn read_stop_record(&self, name: &str) -> io::Result<ScmStopRecord>;
    fn write_stop_record(&self, name: &str, record: &ScmStopRecord) -> io::Result<()>;
    fn changes(&self, name: &str) -> Option<ServiceStateChangeStream>;
}
