//! Tests against the real Service Control Manager. Each test installs this test binary as a service, and deletes it.

use std::ffi::OsString;

use baton_agent_host::system::services::{
    LocalScm,
    scm::{
        Scm,
        api::{ScmApi as _, ScmRestartPolicy, ScmServiceState, ScmStartType, ScmStopRecord},
    },
};
use windows_service::{
    define_windows_service,
    service::{
        Service, ServiceAccess, ServiceAction, ServiceActionType, ServiceControl, ServiceControlAccept,
        ServiceDependency, ServiceErrorControl, ServiceExitCode, ServiceFailureActions, ServiceFailureResetPeriod,
        ServiceInfo, ServiceStartType, ServiceState, ServiceStatus, ServiceType,
    },
    service_control_handler::{self, ServiceControlHandlerResult},
    service_dispatcher,
    service_manager::{ServiceManager, ServiceManagerAccess},
};

use super::*;

/// Determines the behaviour of a test service. The service's name ends with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TestServiceKind {
    Plain,
    /// Keeps starting, and accepts no stop, while its hold file exists.
    Starting,
    /// Accepts a stop, and then never stops.
    Hanging,
    /// Has the type of a service in `svchost.exe`, and its process outlives it.
    Shared,
}

fn own_service_name() -> String {
    std::env::args().next_back().expect("the service's name")
}

fn has_kind(name: &str, kind: TestServiceKind) -> bool {
    name.ends_with(&format!("{kind:?}"))
}

fn service_type(name: &str) -> ServiceType {
    if has_kind(name, TestServiceKind::Shared) { ServiceType::SHARE_PROCESS } else { ServiceType::OWN_PROCESS }
}

fn hold_file(name: &str) -> PathBuf {
    std::env::current_exe().expect("a program").with_file_name(format!("{name}.hold"))
}

define_windows_service!(service_entry_point, run_service);

fn run_service(_: Vec<OsString>) {
    let name = own_service_name();
    let (stop, stop_requests) = std::sync::mpsc::channel();
    let handler = move |control| {
        if control == ServiceControl::Stop {
            stop.send(()).expect("the service waits");
        }
        ServiceControlHandlerResult::NoError
    };
    let handle = service_control_handler::register(&name, handler).expect("registered");
    let report = |current_state, controls_accepted| {
        let status = ServiceStatus {
            service_type: service_type(&name),
            current_state,
            controls_accepted,
            exit_code: ServiceExitCode::NO_ERROR,
            checkpoint: 0,
            wait_hint: TIMEOUT,
            process_id: None,
        };
        handle.set_service_status(status).expect("reported");
    };
    report(ServiceState::StartPending, ServiceControlAccept::empty());
    while hold_file(&name).exists() {
        std::thread::sleep(Duration::from_millis(10));
    }
    report(ServiceState::Running, ServiceControlAccept::STOP);
    stop_requests.recv().expect("a stop request");
    let state =
        if has_kind(&name, TestServiceKind::Hanging) { ServiceState::StopPending } else { ServiceState::Stopped };
    report(state, ServiceControlAccept::empty());
}

#[test]
#[ignore = "helper process for other tests"]
fn helper_process_runs_as_service() {
    service_dispatcher::start(own_service_name(), service_entry_point).expect("started by the service manager");
    if has_kind(&own_service_name(), TestServiceKind::Shared) {
        helper_process_sleeps();
    }
}

struct TestService {
    name: String,
    service: Service,
    /// The first process, which may outlive the service.
    process: Option<processes::ProcessInfo>,
}

impl TestService {
    fn install(label: &str, kind: TestServiceKind, depends_on: Option<&TestService>) -> Self {
        // Not the pid: Wine reuses it in every run, and a killed run leaves its services installed.
        let now_ms = std::time::UNIX_EPOCH.elapsed().expect("a time").as_millis();
        let name = format!("BatonTest{now_ms}{label}{kind:?}");
        let mut argv = helper_argv("service_manager::helper_process_runs_as_service");
        argv.push(name.clone());
        let info = ServiceInfo {
            name: name.clone().into(),
            display_name: name.clone().into(),
            service_type: service_type(&name),
            start_type: ServiceStartType::OnDemand,
            error_control: ServiceErrorControl::Ignore,
            executable_path: argv.remove(0).into(),
            launch_arguments: argv.into_iter().map(OsString::from).collect(),
            dependencies: depends_on
                .map(|other| ServiceDependency::Service(other.name.clone().into()))
                .into_iter()
                .collect(),
            account_name: None,
            account_password: None,
        };
        let manager = ServiceManager::local_computer(None::<&str>, ServiceManagerAccess::CREATE_SERVICE);
        let service = manager.expect("an administrator").create_service(&info, ServiceAccess::ALL_ACCESS);
        Self { name, service: service.expect("installed"), process: None }
    }

    async fn start(label: &str, kind: TestServiceKind, depends_on: Option<&TestService>) -> Self {
        let mut service = Self::install(label, kind, depends_on);
        service.act("service.start").await;
        service.process = service.current_process();
        service
    }

    async fn act(&self, action: &str) {
        act(action, json!({ "name": self.name })).await.expect(action);
    }

    fn current_process(&self) -> Option<processes::ProcessInfo> {
        LocalScm.status(&self.name).ok()?.pid.and_then(processes::read_process)
    }

    fn state(&self) -> ScmServiceState {
        LocalScm.status(&self.name).expect("a status").state
    }

    fn start_type(&self) -> ScmStartType {
        LocalScm.config(&self.name).expect("a configuration").start_type
    }

    async fn wait_for(&self, state: ScmServiceState) {
        let reached = async {
            while self.state() != state {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(TIMEOUT, reached).await.unwrap_or_else(|_| panic!("expected {state:?}, found {:?}", self.state()));
    }

    fn restart_after_crash(&self) {
        let restart = ServiceAction { action_type: ServiceActionType::Restart, delay: Duration::ZERO };
        let reset_period = ServiceFailureResetPeriod::Never;
        let actions =
            ServiceFailureActions { reset_period, reboot_msg: None, command: None, actions: Some(vec![restart]) };
        self.service.update_failure_actions(actions).expect("recovery actions are set");
    }

    async fn kill(&self) {
        let context = context(TIMEOUT);
        let manager = services::manager(&ServiceManagerSpec::Auto, &context).await.expect("a service manager");
        manager.kill(&self.name, &context).await.expect("killed");
        self.wait_for(ScmServiceState::Stopped).await;
    }

    async fn warnings(&self) -> Vec<String> {
        let warnings = Scm::new(Arc::new(LocalScm)).automatic_starts(&self.name, &context(TIMEOUT)).await;
        warnings.expect("the configuration is read").into_iter().map(|warning| warning.code).collect()
    }
}

impl Drop for TestService {
    /// Ignores errors, because a panic here would hide the test's own failure.
    fn drop(&mut self) {
        let _ = std::fs::remove_file(hold_file(&self.name));
        let processes = [self.current_process(), self.process.take()];
        let _ = LocalScm.set_start_type(&self.name, ScmStartType::Disabled);
        let _ = self.service.delete();
        for handle in processes.iter().flatten().filter_map(|process| ProcessHandle::open(process).ok()?) {
            let _ = handle.signal(Signal::KILL);
        }
    }
}

#[tokio::test]
async fn stop_waits_until_starting_service_accepts_it() {
    let service = TestService::install("Boot", TestServiceKind::Starting, None);
    std::fs::write(hold_file(&service.name), "").expect("written");
    LocalScm.start(&service.name).expect("the start begins");
    service.wait_for(ScmServiceState::Starting).await;
    // The stop must run into its timeout instead of failing with the service manager's rejection.
    let stop = bind(&Action::parse("service.stop", &json!({ "name": service.name })).expect("parameters"));
    assert_eq!(fault_code(stop.expect("bound").act(&context(Duration::from_secs(2))).await), "BTN-0504");
    std::fs::remove_file(hold_file(&service.name)).expect("removed");
    service.act("service.stop").await;
    assert_eq!(service.state(), ScmServiceState::Stopped);
}

#[tokio::test]
async fn stop_does_not_wait_for_shared_process() {
    let service = TestService::start("Host", TestServiceKind::Shared, None).await;
    service.act("service.stop").await;
    assert!(service.process.as_ref().expect("it had a process").is_alive());
}

#[tokio::test]
async fn service_that_hangs_while_stopping_is_killed_and_disabled() {
    let service = TestService::start("Fenced", TestServiceKind::Hanging, None).await;
    service.restart_after_crash();
    LocalScm.stop(&service.name).expect("the stop is accepted");
    service.wait_for(ScmServiceState::Stopping).await;
    service.kill().await;
    assert_eq!(service.start_type(), ScmStartType::Disabled);
    service.act("service.stopped").await;
}

#[tokio::test]
async fn start_reverts_side_effects_that_registry_records() {
    let service = TestService::install("Recorded", TestServiceKind::Plain, None);
    let dependent = TestService::install("RecordedJobs", TestServiceKind::Plain, Some(&service));
    let record = ScmStopRecord { dependents: vec![dependent.name.clone()], start_type: Some(ScmStartType::Manual) };
    LocalScm.write_stop_record(&service.name, &record).expect("written");
    LocalScm.set_start_type(&service.name, ScmStartType::Disabled).expect("disabled");
    service.act("service.start").await;
    assert_eq!((service.start_type(), dependent.state()), (ScmStartType::Manual, ScmServiceState::Running));
    assert_eq!(LocalScm.read_stop_record(&service.name).expect("read"), ScmStopRecord::default());
}

#[tokio::test]
async fn automatic_start_type_raises_warning() {
    let service = TestService::install("Automatic", TestServiceKind::Plain, None);
    assert!(service.warnings().await.is_empty());
    LocalScm.set_start_type(&service.name, ScmStartType::Automatic).expect("changed");
    assert_eq!(service.warnings().await, ["BTN-0568"]);
}

#[tokio::test]
#[ignore = "needs Windows Server: Wine does not list dependent services"]
async fn later_start_restarts_dependents_on_windows_server() {
    let service = TestService::start("Sql", TestServiceKind::Plain, None).await;
    let dependent = TestService::start("SqlJobs", TestServiceKind::Plain, Some(&service)).await;
    service.act("service.stop").await;
    assert_eq!(dependent.state(), ScmServiceState::Stopped);
    service.act("service.start").await;
    assert_eq!(dependent.state(), ScmServiceState::Running);
    LocalScm.set_start_type(&dependent.name, ScmStartType::Automatic).expect("changed");
    assert_eq!(service.warnings().await, ["BTN-0568"]);
}

#[tokio::test]
#[ignore = "needs Windows Server: Wine has no recovery actions"]
async fn killed_service_is_not_restarted_on_windows_server() {
    let fenced = TestService::start("Killed", TestServiceKind::Plain, None).await;
    let control = TestService::start("Crashed", TestServiceKind::Plain, None).await;
    assert_eq!(LocalScm.config(&fenced.name).expect("a configuration").restart, ScmRestartPolicy::Never);
    fenced.restart_after_crash();
    control.restart_after_crash();
    assert_eq!(fenced.warnings().await, ["BTN-0569"]);
    fenced.kill().await;
    // The other service crashes later, so its restart shows that Windows has handled the first crash.
    let process = control.current_process().expect("it runs");
    let handle = ProcessHandle::open(&process).expect("opened").expect("it runs");
    handle.signal(Signal::KILL).expect("killed");
    timeout(TIMEOUT, handle.exit_waiter().wait()).await.expect("the process exits");
    control.wait_for(ScmServiceState::Running).await;
    assert_eq!(fenced.state(), ScmServiceState::Stopped);
    fenced.act("service.start").await;
    assert_eq!(fenced.start_type(), ScmStartType::Manual);
}

#[tokio::test]
async fn service_of_failover_cluster_is_refused() {
    let service = TestService::install("Clustered", TestServiceKind::Plain, None);
    // Only Wine lets a test create the cluster's registry hive.
    if windows_registry::CURRENT_USER.open(r"Software\Wine").is_err() {
        return eprintln!("NOT TRIED: this test needs Wine");
    }
    let path = format!(r"Cluster\Resources\{}", service.name);
    let parameters = windows_registry::LOCAL_MACHINE.create(format!(r"{path}\Parameters")).expect("created");
    parameters.set_string("ServiceName", service.name.to_uppercase()).expect("written");
    let result = act("service.start", json!({ "name": service.name })).await;
    windows_registry::LOCAL_MACHINE.remove_tree(path).expect("removed");
    assert_eq!(fault_code(result), "BTN-0565");
}
