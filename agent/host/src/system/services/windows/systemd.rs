//! Stub for systemd, which does not exist on Windows. Its types are uninhabited.

use async_trait::async_trait;
use baton_model::outcome::Fault;

use super::{JournalEntry, ManagedServiceState, ServiceManager, ServiceStartOutcome};
use crate::{
    action::{ActionContext, ActionFailure},
    system::start_condition::StartPermitKey,
};

/// A connection to systemd.
pub enum SystemdManager {}

/// Describes what starts a systemd unit at boot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SystemdUnitStartupInfo {
    pub unit: String,
    pub started_by: Vec<String>,
    pub required_permits: Vec<StartPermitKey>,
    pub is_outdated: bool,
    pub was_refused: bool,
    pub blocked_boot_target: Option<String>,
}

impl SystemdManager {
    pub async fn startups(&self, _: &str, _: &ActionContext) -> Result<Vec<SystemdUnitStartupInfo>, Fault> {
        match *self {}
    }

    pub async fn reload(&self) -> Result<(), Fault> {
        match *self {}
    }

    pub async fn journal_end(&self, _: &str, _: &ActionContext) -> Result<Option<String>, Fault> {
        match *self {}
    }

    pub async fn journal_after(&self, _: &str, _: Option<&str>, _: &ActionContext) -> Result<Vec<JournalEntry>, Fault> {
        match *self {}
    }

    pub async fn is_masked(&self, _: &str) -> Result<bool, Fault> {
        match *self {}
    }

    pub async fn auto_restarted_pid(&self, _: &str) -> Result<Option<i32>, Fault> {
        match *self {}
    }

    pub async fn is_restart_pending(&self, _: &str) -> Result<bool, Fault> {
        match *self {}
    }
}

#[async_trait]
impl ServiceManager for SystemdManager {
    async fn state(&self, _: &str, _: &ActionContext) -> Result<ManagedServiceState, Fault> {
        match *self {}
    }
    async fn start(&self, _: &str, _: &ActionContext) -> Result<ServiceStartOutcome, ActionFailure> {
        match *self {}
    }
    async fn stop(&self, _: &str, _: &ActionContext) -> Result<Option<String>, ActionFailure> {
        match *self {}
    }
}
