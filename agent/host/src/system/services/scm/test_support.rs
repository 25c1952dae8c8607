//! A simulated Service Control Manager. It rejects the requests that Microsoft documents as rejected, with the same
//! error numbers. Each running service has a real process.

use std::{
    collections::BTreeMap,
    io,
    process::{Child, Command},
    sync::Mutex,
};

use super::api::*;
use crate::system::services::ServiceStateChangeStream;

#[derive(Debug)]
pub struct SimulatedService {
    pub status: ScmServiceStatus,
    pub config: ScmServiceConfig,
    pub depends_on: Option<&'static str>,
    pub record: ScmStopRecord,
    /// The number of stop requests that a starting service rejects before it is running.
    pub rejections_until_started: u32,
    pub is_configurable: bool,
    pub process: Option<Child>,
}

impl SimulatedService {
    fn launch(&mut self) {
        self.end_process();
        let process = Command::new("sleep").arg("600").spawn().expect("sleep starts");
        (self.status.state, self.status.exit) = (ScmServiceState::Running, ScmExit::Clean);
        self.status.pid = Some(process.id().cast_signed());
        self.process = Some(process);
    }

    pub fn end_process(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().and_then(|()| process.wait()).expect("the process exits");
        }
    }

    fn detect_crash(&mut self) {
        let has_exited = self.process.as_mut().is_none_or(|process| process.try_wait().expect("a status").is_some());
        if has_exited && self.status.pid.take().is_some() {
            (self.status.state, self.status.exit) = (ScmServiceState::Stopped, ScmExit::Crashed);
        }
    }
}

impl Drop for SimulatedService {
    fn drop(&mut self) {
        self.end_process();
    }
}

#[derive(Debug, Default)]
pub struct SimulatedScm(Mutex<BTreeMap<String, SimulatedService>>);

fn rejected<T>(number: i32) -> io::Result<T> {
    Err(io::Error::from_raw_os_error(number))
}

impl SimulatedScm {
    /// Adds a running service with the start type Manual and no recovery actions.
    pub fn add(&self, name: &str, depends_on: Option<&'static str>) {
        let mut service = SimulatedService {
            status: ScmServiceStatus {
                state: ScmServiceState::Stopped,
                pid: None,
                has_own_process: true,
                accepts_stop: true,
                exit: ScmExit::Clean,
                checkpoint: 0,
            },
            config: ScmServiceConfig { start_type: ScmStartType::Manual, restart: ScmRestartPolicy::Never },
            depends_on,
            record: ScmStopRecord::default(),
            rejections_until_started: 0,
            is_configurable: true,
            process: None,
        };
        service.launch();
        self.0.lock().unwrap().insert(name.to_owned(), service);
    }

    pub fn edit<T>(&self, name: &str, edit: impl FnOnce(&mut SimulatedService) -> T) -> T {
        self.with(name, |service| Ok(edit(service))).expect("the service exists")
    }

    pub fn is_running(&self, name: &str) -> bool {
        self.edit(name, |service| service.status.state != ScmServiceState::Stopped)
    }

    /// Runs the restart that a crash has queued, as Windows does after the configured delay.
    pub fn run_recovery_actions(&self, name: &str) {
        self.edit(name, |service| {
            let is_queued =
                service.status.exit == ScmExit::Crashed && service.config.restart != ScmRestartPolicy::Never;
            if is_queued && service.config.start_type != ScmStartType::Disabled {
                service.launch();
            }
        });
    }

    fn with<T>(&self, name: &str, call: impl FnOnce(&mut SimulatedService) -> io::Result<T>) -> io::Result<T> {
        let mut services = self.0.lock().unwrap();
        let Some(service) = services.get_mut(name) else { return rejected(1060) };
        service.detect_crash();
        call(service)
    }
}

impl ScmApi for SimulatedScm {
    fn status(&self, name: &str) -> io::Result<ScmServiceStatus> {
        self.with(name, |service| Ok(service.status.clone()))
    }

    fn config(&self, name: &str) -> io::Result<ScmServiceConfig> {
        self.with(name, |service| Ok(service.config))
    }

    fn dependents(&self, name: &str) -> io::Result<Vec<String>> {
        self.status(name)?;
        let services = self.0.lock().unwrap();
        let direct = services.iter().filter(|(_, service)| service.depends_on == Some(name));
        let direct: Vec<String> = direct.map(|(name, _)| name.clone()).collect();
        drop(services);
        let mut all = Vec::new();
        for dependent in direct {
            all.extend(self.dependents(&dependent)?);
            all.push(dependent);
        }
        Ok(all)
    }

    fn cluster_resource(&self, _: &str) -> io::Result<Option<String>> {
        Ok(None)
    }

    fn start(&self, name: &str) -> io::Result<()> {
        if self.config(name)?.start_type == ScmStartType::Disabled {
            return rejected(1058);
        }
        if self.is_running(name) {
            return rejected(1056);
        }
        if let Some(dependency) = self.edit(name, |service| service.depends_on).filter(|name| !self.is_running(name)) {
            self.start(dependency).or_else(|_| rejected(1068))?;
        }
        self.edit(name, SimulatedService::launch);
        Ok(())
    }

    fn stop(&self, name: &str) -> io::Result<()> {
        if self.dependents(name)?.iter().any(|dependent| self.is_running(dependent)) {
            return rejected(1051);
        }
        self.with(name, |service| match service.status.state {
            ScmServiceState::Stopped => rejected(1062),
            ScmServiceState::Stopping => rejected(1061),
            ScmServiceState::Starting => {
                service.rejections_until_started -= 1;
                if service.rejections_until_started == 0 {
                    (service.status.state, service.status.accepts_stop) = (ScmServiceState::Running, true);
                }
                rejected(1052)
            }
            _ if !service.status.accepts_stop => rejected(1052),
            _ => {
                if service.status.has_own_process {
                    service.end_process();
                }
                (service.status.state, service.status.pid) = (ScmServiceState::Stopped, None);
                Ok(())
            }
        })
    }

    fn set_start_type(&self, name: &str, start_type: ScmStartType) -> io::Result<()> {
        self.with(name, |service| {
            if !service.is_configurable {
                return rejected(5);
            }
            service.config.start_type = start_type;
            Ok(())
        })
    }

    fn read_stop_record(&self, name: &str) -> io::Result<ScmStopRecord> {
        self.with(name, |service| Ok(service.record.clone()))
    }

    fn write_stop_record(&self, name: &str, record: &ScmStopRecord) -> io::Result<()> {
        self.edit(name, |service| service.record = record.clone());
        Ok(())
    }

    fn changes(&self, _: &str) -> Option<ServiceStateChangeStream> {
        None
    }
}
