//! A simulated host on a loopback address: a directory, an address, and services that are real processes.
//!
//! The simulated vendor products run their services on these hosts. The hosts are independent of Baton, so tests can
//! use them to verify its behaviour: each host logs its service starts and stops, and can kill processes on request.
//!
//! ```text
//! MACHINE/bin/service NAME VERB    its service manager, with the exit codes of SysV
//! MACHINE/etc/init.d/NAME          one init script per service, called by the agent
//! MACHINE/etc/services/NAME.json   the service definition: see [`service::SimulatedServiceDefinition`]
//! MACHINE/run/  MACHINE/var/log/   pid files, logs
//! MACHINE/var/effects.log          every start and stop, logged by the service itself
//! ```

pub mod fleet;
pub mod program;
pub mod service;
pub mod availability;

mod layout;

pub use availability::AvailabilityMonitor;
pub use fleet::{SimulatedMachineFleet, TestAgentPolicy};
pub use service::{ServiceDependency, SimulatedServiceDefinition, SimulatedServiceKind};

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
};

pub use crate::horizon::appliance::{ServiceEventLogEntry, read_effects};

/// The name, address and root directory of a simulated host. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SimulatedMachine {
    /// The host name, as it appears in the certificate of the host's agent.
    pub name: String,
    pub address: Ipv4Addr,
    pub root: PathBuf,
}

impl SimulatedMachine {
    /// Maps an absolute path into the machine's root directory.
    pub fn path(&self, inside: &str) -> PathBuf {
        self.root.join(inside.trim_start_matches('/'))
    }

    /// Returns the socket address of the server on this machine whose usual port is `port`.
    pub fn at(&self, port: u16) -> SocketAddr {
        SocketAddr::from((self.address, crate::ports::actual(port)))
    }

    /// Returns the path of the machine's service manager, which is run as `service NAME start|stop|restart|status`.
    pub fn service_command(&self) -> PathBuf {
        self.path("/bin/service")
    }

    /// Returns the directory of the init scripts that the agent calls to start and stop services.
    pub fn init_scripts(&self) -> PathBuf {
        self.path("/etc/init.d")
    }

    /// The log of a service.
    pub fn log(&self, service: &str) -> PathBuf {
        self.path(&format!("/var/log/{service}.log"))
    }

    /// Returns the path of the log of service starts and stops. Each line has the form `TIME NAME VERB`.
    pub fn effects(&self) -> PathBuf {
        self.path("/var/effects.log")
    }

    fn pid_file(&self, service: &str) -> PathBuf {
        self.path(&format!("/run/{service}.pid"))
    }
}
