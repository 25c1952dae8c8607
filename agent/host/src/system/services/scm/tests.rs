//! Tests of the `service.*` actions against a simulated Service Control Manager. `tests/windows/services.rs` repeats
//! the main cases against the real one.

use std::{path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use baton_model::outcome::{DryRunObservation, Fault};
use baton_test_kit::poll::wait_for;
use serde_json::json;

use super::{
    Scm,
    api::{ScmExit, ScmRestartPolicy, ScmServiceConfig, ScmServiceState, ScmStartType, ScmStopRecord},
    rules,
    test_support::{SimulatedScm, SimulatedService},
};
use crate::test_support::ActionTestFixture;
use crate::{
    action::{ActionContext, ActionFailure},
    system::{
        services::ServiceManager as _,
        start_condition::{StartPermitKey, StartPermitProvider},
    },
    test_binder::action,
};

struct WindowsHostFixture {
    fixture: ActionTestFixture,
    scm: Arc<SimulatedScm>,
}

impl WindowsHostFixture {
    /// A host on which the service `sql` is running.
    fn new() -> Self {
        let (mut fixture, scm) = (ActionTestFixture::new(), Arc::new(SimulatedScm::default()));
        fixture.host.scm = Some(scm.clone());
        scm.add("sql", None);
        Self { fixture, scm }
    }

    fn with_dependents() -> Self {
        let host = Self::new();
        host.scm.add("jobs", Some("sql"));
        host.scm.add("reports", Some("jobs"));
        host
    }

    fn with_recovery_actions() -> Self {
        let host = Self::new();
        let config = ScmServiceConfig { start_type: ScmStartType::Automatic, restart: ScmRestartPolicy::AfterCrash };
        host.scm.edit("sql", |service| service.config = config);
        host
    }

    fn context(&self) -> ActionContext {
        self.fixture.context("1", Duration::from_secs(20))
    }

    async fn act(&self, name: &str) -> Result<String, Fault> {
        let result = action(name, json!({ "name": "sql" })).act(&self.context()).await;
        result.map(|success| success.summary).map_err(ActionFailure::into_fault)
    }

    async fn is_in_place(&self, name: &str) -> bool {
        let observed = action(name, json!({ "name": "sql" })).observe(&self.context()).await;
        matches!(observed.unwrap(), DryRunObservation::InPlace { .. })
    }

    async fn kill(&self) -> Result<(), Fault> {
        Scm::new(self.scm.clone()).kill("sql", &self.context()).await
    }

    async fn warnings(&self, name: &str) -> Vec<String> {
        let warnings = Scm::new(self.scm.clone()).automatic_starts(name, &self.context()).await;
        warnings.unwrap().into_iter().map(|warning| warning.code).collect()
    }

    fn running(&self) -> [bool; 3] {
        ["sql", "jobs", "reports"].map(|name| self.scm.is_running(name))
    }

    fn start_type(&self) -> ScmStartType {
        self.scm.edit("sql", |service| service.config.start_type)
    }
}

#[tokio::test]
async fn later_start_restarts_only_dependents_that_were_running() {
    let host = WindowsHostFixture::with_dependents();
    host.scm.add("idle", Some("sql"));
    host.scm.edit("idle", SimulatedService::end_process);
    host.act("service.stop").await.unwrap();
    host.act("service.stop").await.unwrap();
    assert_eq!(host.running(), [false; 3]);
    host.act("service.start").await.unwrap();
    assert_eq!((host.running(), host.scm.is_running("idle")), ([true; 3], false));
    assert!(host.is_in_place("service.start").await);
    host.act("service.restart").await.unwrap();
    assert_eq!(host.running(), [true; 3]);
}

#[tokio::test]
async fn undo_of_failed_stop_restarts_dependents() {
    let host = WindowsHostFixture::with_dependents();
    // The first attempt stops one dependent service, and the second attempt stops the other.
    for refusing in ["jobs", "sql"] {
        host.scm.edit(refusing, |service| service.status.accepts_stop = false);
        assert_eq!(host.act("service.stop").await.unwrap_err().code, "BTN-0564");
        host.scm.edit(refusing, |service| service.status.accepts_stop = true);
    }
    assert_eq!(host.running(), [true, false, false]);
    assert!(host.is_in_place("service.running").await && !host.is_in_place("service.start").await);
    host.act("service.start").await.unwrap();
    assert_eq!(host.running(), [true; 3]);
}

#[tokio::test]
async fn failed_dependent_blocks_start_until_operator_disables_it() {
    let host = WindowsHostFixture::with_dependents();
    host.act("service.stop").await.unwrap();
    host.scm.edit("jobs", |service| service.config.start_type = ScmStartType::Disabled);
    assert_eq!(host.act("service.start").await.unwrap_err().code, "BTN-0577");
    host.scm.edit("reports", |service| service.config.start_type = ScmStartType::Disabled);
    let summary = host.act("service.start").await.unwrap();
    assert!(summary.contains("did not start its dependent service reports, because it is disabled"), "{summary}");
    assert_eq!(host.running(), [true, false, false]);
}

#[derive(Debug)]
struct ReportsDenied;

#[async_trait]
impl StartPermitProvider for ReportsDenied {
    fn local_path(&self, path: &str) -> PathBuf {
        path.into()
    }
    fn denial_reason(&self, _: &StartPermitKey) -> Option<String> {
        None
    }
    fn service_denial_reason(&self, service: &str) -> Option<String> {
        (service == "reports").then(|| "this host is not primary of reporting".to_owned())
    }
    async fn wait_until_granted(&self, _: &StartPermitKey) -> Result<(), String> {
        Ok(())
    }
}

#[tokio::test]
async fn fenced_dependent_stays_stopped() {
    let mut host = WindowsHostFixture::with_dependents();
    host.fixture.host.permits = Some(Arc::new(ReportsDenied));
    host.act("service.restart").await.unwrap();
    assert_eq!(host.running(), [true, true, false]);
}

#[tokio::test]
async fn stop_waits_until_starting_service_accepts_it() {
    let host = WindowsHostFixture::new();
    host.scm.edit("sql", |service| {
        (service.status.state, service.status.accepts_stop) = (ScmServiceState::Starting, false);
        service.rejections_until_started = 2;
    });
    host.act("service.stop").await.unwrap();
    assert!(!host.scm.is_running("sql"));
}

#[tokio::test]
async fn shared_process_is_neither_awaited_nor_killed() {
    let host = WindowsHostFixture::new();
    host.scm.edit("sql", |service| service.status.has_own_process = false);
    assert_eq!(host.kill().await.unwrap_err().code, btn::PROCESSES_UNTRACKED);
    host.act("service.stop").await.unwrap();
    assert_eq!(host.scm.edit("sql", |service| service.process.as_mut().unwrap().try_wait().unwrap()), None);
}

#[tokio::test]
async fn killed_service_stays_disabled_until_next_start() {
    let host = WindowsHostFixture::with_recovery_actions();
    host.kill().await.unwrap();
    wait_for(|| !host.scm.is_running("sql")).await;
    host.scm.run_recovery_actions("sql");
    assert!(host.is_in_place("service.stop").await);
    host.act("service.start").await.unwrap();
    assert_eq!(host.start_type(), ScmStartType::Automatic);
    assert_eq!(host.scm.edit("sql", |service| service.record.clone()), ScmStopRecord::default());
}

#[tokio::test]
async fn crashed_service_with_queued_restart_is_not_yet_stopped() {
    let host = WindowsHostFixture::with_recovery_actions();
    host.scm.edit("sql", SimulatedService::end_process);
    assert!(!host.is_in_place("service.stop").await);
    let summary = host.act("service.stop").await.unwrap();
    assert!(summary.contains("disabled it until the next service.start"), "{summary}");
    host.scm.run_recovery_actions("sql");
    assert!(host.is_in_place("service.stop").await);
}

#[tokio::test]
async fn service_is_disabled_only_if_windows_may_restart_it() {
    let host = WindowsHostFixture::with_recovery_actions();
    host.act("service.stop").await.unwrap();
    assert_eq!(host.start_type(), ScmStartType::Automatic);
    let host = WindowsHostFixture::new();
    host.kill().await.unwrap();
    assert_eq!(host.start_type(), ScmStartType::Manual);
    for (restart, expected) in [
        (ScmRestartPolicy::AfterCrash, false),
        (ScmRestartPolicy::AfterAnyFailure, true),
        (ScmRestartPolicy::Unknown, true),
    ] {
        let config = ScmServiceConfig { start_type: ScmStartType::Manual, restart };
        assert_eq!(rules::may_restart_after(&ScmExit::Failed(String::new()), config), expected, "{restart:?}");
    }
}

#[tokio::test]
async fn service_that_cannot_be_disabled_is_killed_but_not_confirmed() {
    let host = WindowsHostFixture::with_recovery_actions();
    host.scm.edit("sql", |service| service.is_configurable = false);
    assert_eq!(host.kill().await.unwrap_err().code, "BTN-0576");
    wait_for(|| !host.scm.is_running("sql")).await;
    assert!(!host.is_in_place("service.stop").await);
}

#[tokio::test]
async fn start_refuses_service_that_operator_disabled() {
    let host = WindowsHostFixture::with_recovery_actions();
    host.scm.edit("sql", |service| service.config.start_type = ScmStartType::Disabled);
    host.kill().await.unwrap();
    wait_for(|| !host.scm.is_running("sql")).await;
    assert_eq!(host.act("service.start").await.unwrap_err().code, "BTN-0564");
}

#[tokio::test]
async fn automatic_start_types_and_recovery_actions_raise_warnings() {
    assert_eq!(WindowsHostFixture::with_recovery_actions().warnings("sql").await, ["BTN-0568", "BTN-0569"]);
    let host = WindowsHostFixture::with_dependents();
    assert!(host.warnings("sql").await.is_empty() && host.warnings("missing").await.is_empty());
    host.scm.edit("reports", |service| service.config.start_type = ScmStartType::Automatic);
    assert_eq!(host.warnings("sql").await, ["BTN-0568"]);
}
