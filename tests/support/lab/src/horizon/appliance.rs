//! Describes a Horizon DaaS appliance, which is one of the product's virtual machines. The description has its name,
//! organisation, address, databases, file paths and position in its pair.
//!
//! The only I/O in this module is reading the appliance's log of service starts and stops.

use std::{
    fmt,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use crate::ports;

/// A database of an appliance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ApplianceDatabase {
    /// The fabric database (`fdb`), which every appliance has.
    Fdb,
    /// The element database (`edb`), which only tenant appliances have.
    Edb,
    /// The App Volumes Manager database (`avdb`), which only tenant appliances have.
    Avdb,
}

impl ApplianceDatabase {
    /// The database's name on the server.
    pub fn name(self) -> &'static str {
        match self {
            Self::Fdb => "fdb",
            Self::Edb => "edb",
            Self::Avdb => "avdb",
        }
    }
}

impl fmt::Display for ApplianceDatabase {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name())
    }
}

/// The Horizon DaaS organisation that owns an appliance: the service provider or its tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum HorizonOrganization {
    /// The service provider, organisation 1000.
    Provider,
    /// The only tenant in the simulation, organisation 1001.
    Tenant,
}

impl HorizonOrganization {
    /// Returns the organisation id, as shown in the vendor's Service Center.
    pub fn id(self) -> i32 {
        match self {
            Self::Provider => 1000,
            Self::Tenant => 1001,
        }
    }

    /// Returns the databases that this organisation's appliances have.
    pub fn databases(self) -> &'static [ApplianceDatabase] {
        match self {
            Self::Provider => &[ApplianceDatabase::Fdb],
            Self::Tenant => &[ApplianceDatabase::Fdb, ApplianceDatabase::Edb, ApplianceDatabase::Avdb],
        }
    }
}

/// Identifies one of an organisation's two appliances, called A and B. Appliance A is the initial primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PositionInAppliancePair {
    /// The first appliance of the pair, which is Slony node 1.
    A,
    /// The second appliance of the pair, which is Slony node 2.
    B,
}

/// A service that the vendor's procedure stops and starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ApplianceService {
    /// The appliance's main service. It uses the fabric database (`fdb`) configured in `fdb.properties`.
    DtService,
    /// The App Volumes Manager service. On a tenant appliance it uses the `avdb` database configured in
    /// `avdb.properties`. A service provider appliance has no such database, so the service uses `fdb` instead.
    AvManager,
    /// The diagnostics service. It uses the databases at the JDBC addresses in `application.properties`.
    Diagnose,
}

impl ApplianceService {
    /// All three appliance services, in the order that the vendor's procedure lists them.
    pub const ALL: [Self; 3] = [Self::DtService, Self::AvManager, Self::Diagnose];

    /// Returns the service's name, as used in `service NAME start`.
    pub fn name(self) -> &'static str {
        match self {
            Self::DtService => "dtService",
            Self::AvManager => "av-manager",
            Self::Diagnose => "diagnose",
        }
    }

    /// Looks up a service by name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|service| service.name() == name)
    }

    /// Returns the port of the HTTP health endpoint.
    pub fn port(self) -> u16 {
        ports::actual(match self {
            Self::DtService => 8080,
            Self::AvManager => 8081,
            Self::Diagnose => 8082,
        })
    }
}

/// The names, addresses and paths of one appliance. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HorizonAppliance {
    /// The appliance's name: `sp-a` or `sp-b` for the service provider, `ta-a` or `ta-b` for the tenant. The
    /// `appliance` table uses the same name.
    pub name: String,
    pub organization: HorizonOrganization,
    pub side: PositionInAppliancePair,
    /// The appliance's loopback address.
    pub address: Ipv4Addr,
    /// The PostgreSQL port.
    pub database_port: u16,
    /// The address of the other appliance in this appliance's pair.
    pub peer: Ipv4Addr,
    /// The appliance's simulated root directory.
    pub root: PathBuf,
}

impl HorizonAppliance {
    /// Returns the address of the appliance's PostgreSQL server.
    pub fn server(&self) -> SocketAddr {
        SocketAddr::from((self.address, self.database_port))
    }

    /// Returns a service's health endpoint. `GET /` returns 200 only if the service can write to its database.
    pub fn health(&self, service: ApplianceService) -> SocketAddr {
        SocketAddr::from((self.address, service.port()))
    }

    /// Maps a path from the vendor's documentation (`/usr/local/…`) into the appliance's root directory.
    pub fn path(&self, vendor: &str) -> PathBuf {
        self.root.join(vendor.trim_start_matches('/'))
    }

    /// Returns the path of the properties file that lists a database's hosts.
    pub fn properties(&self, database: ApplianceDatabase) -> PathBuf {
        // The vendor puts fdb.properties in conf/, and the others one level up.
        self.path(match database {
            ApplianceDatabase::Fdb => "/usr/local/desktone/release/active/conf/fdb.properties",
            ApplianceDatabase::Edb => "/usr/local/desktone/release/active/edb.properties",
            ApplianceDatabase::Avdb => "/usr/local/desktone/release/active/avdb.properties",
        })
    }

    /// Returns the path of the diagnostics service's `application.properties`, which contains its JDBC URLs.
    pub fn application_properties(&self) -> PathBuf {
        self.path("/usr/local/xmpms/diagnose/config/application.properties")
    }

    /// Returns the path of the vendor's `av-setup` script.
    pub fn av_setup(&self) -> PathBuf {
        self.path("/usr/local/desktone/scripts/av-setup")
    }

    /// Returns the path of the script that starts a database's slon, the Slony replication daemon.
    pub fn slon_script(&self, database: ApplianceDatabase) -> PathBuf {
        self.path(&format!("/usr/local/desktone/scripts/start_slon_{database}.sh"))
    }

    /// Returns the path of the script that starts the watchdog for the Slony daemons. The watchdog restarts daemons
    /// that have exited.
    pub fn watchdog_script(&self) -> PathBuf {
        self.path("/usr/local/desktone/scripts/start_slon_watchdog.sh")
    }

    /// Returns the path of the pid file of a database's Slony daemon (slon). The path also appears on the daemon's
    /// command line, which distinguishes it from the daemons of other appliances.
    pub fn slon_pid_file(&self, database: ApplianceDatabase) -> PathBuf {
        self.path(&format!("/run/slon_{database}.pid"))
    }

    /// Returns the path of the appliance's service manager, which is run as `service NAME start|stop|restart|status`.
    pub fn service_command(&self) -> PathBuf {
        self.path("/bin/service")
    }

    /// Returns the path of the log of service starts, stops and script runs. Each line has the form `TIME NAME VERB`.
    pub fn effects(&self) -> PathBuf {
        self.path("/var/effects.log")
    }

    /// Returns the path of the named log file.
    pub fn log(&self, name: &str) -> PathBuf {
        self.path(&format!("/var/log/{name}.log"))
    }

    /// Returns the PostgreSQL data directory.
    pub fn data(&self) -> PathBuf {
        self.path("/pgdata")
    }

    /// Returns the libpq password file that the appliance's Slony daemons, scripts and services use.
    pub fn pgpass(&self) -> PathBuf {
        self.path("/etc/pgpass")
    }

    /// Returns the file that contains the database password and nothing else. Scripts expect the environment variable
    /// `DB_PASSWORD` to hold the same password.
    pub fn password_file(&self) -> PathBuf {
        self.path("/etc/database-password")
    }

    pub fn databases(&self) -> &'static [ApplianceDatabase] {
        self.organization.databases()
    }
}

/// One line of an appliance's log of service starts, stops and script runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceEventLogEntry {
    /// The time recorded by the script (RFC 3339, UTC, milliseconds).
    pub at: String,
    /// The affected service or script: `dtService`, `slon_fdb`, `av-setup`.
    pub subject: String,
    /// The operation: `start`, `stop` or `run`. The values `start-again` and `stop-again` mean that the service was
    /// already in that state.
    pub verb: String,
}

/// Reads a log of service starts and stops. A missing file counts as empty.
pub fn read_effects(path: &Path) -> std::io::Result<Vec<ServiceEventLogEntry>> {
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let effect = |line: &str| {
        let mut fields = line.split(' ').map(str::to_owned);
        Some(ServiceEventLogEntry { at: fields.next()?, subject: fields.next()?, verb: fields.next()? })
    };
    Ok(text.lines().filter_map(effect).collect())
}
