//! The faults of the unattended test: how each starts and ends, and which alerts name it.

use std::{fmt, fs, time::Duration};

use anyhow::Result;
use tokio::task::JoinHandle;
use tokio_postgres::NoTls;

use super::{
    fixture::{HOSTS, HealingGroup, MEMBERS, REPLICATION_PASSWORD, SERVERS},
    routing::Route,
    witness::{NO_QUORUM, ObservedAlert},
};
use crate::stray_copy::StandbyCopy;

/// A role that is not a superuser.
pub const APPLICATION_ROLE: &str = "application";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    PowerLoss,
    KilledServer,
    FrozenServer,
    Isolation,
    /// Only the link to the next host is cut.
    CutLink,
    FrozenDisk,
    FullDisk,
    ReadOnly,
    UnknownSynchronousStandby,
    PausedReplay,
    ExhaustedConnections,
    WrongSecret,
    StrayCopy,
    RemovedVirtualIp,
    StoppedDns,
    RestartedDns,
    /// The record points to a standby.
    EditedDnsRecord,
    DeletedDnsRecord,
    StoppedPgBouncer,
    RestartedPgBouncer,
    /// One entry points to a standby, and the file is reloaded.
    EditedPgBouncerEntry,
    /// The primary loses power while BIND is stopped.
    FailoverWithoutDns,
    /// The primary loses power while PgBouncer is stopped.
    FailoverWithoutPgBouncer,
    /// The primary loses power while the replay of a standby is slow.
    FailoverWithSlowStandby,
    /// All hosts lose power, and boot again.
    TotalPowerLoss,
}

impl Fault {
    /// The faults that [`HealingGroup::end_faults`] ends, and that can hit a server in any state.
    pub const CRASHES: [Self; 5] =
        [Self::PowerLoss, Self::KilledServer, Self::FrozenServer, Self::Isolation, Self::CutLink];
    pub const OTHERS: [Self; 20] = [
        Self::FailoverWithSlowStandby,
        Self::TotalPowerLoss,
        Self::FrozenDisk,
        Self::FullDisk,
        Self::ReadOnly,
        Self::UnknownSynchronousStandby,
        Self::PausedReplay,
        Self::ExhaustedConnections,
        Self::WrongSecret,
        Self::StrayCopy,
        Self::RemovedVirtualIp,
        Self::StoppedDns,
        Self::RestartedDns,
        Self::EditedDnsRecord,
        Self::DeletedDnsRecord,
        Self::StoppedPgBouncer,
        Self::RestartedPgBouncer,
        Self::EditedPgBouncerEntry,
        Self::FailoverWithoutDns,
        Self::FailoverWithoutPgBouncer,
    ];

    /// The route that the fault breaks.
    pub fn route(self) -> Option<Route> {
        match self {
            Self::RemovedVirtualIp => Some(Route::VirtualIp),
            Self::RestartedDns | Self::EditedDnsRecord | Self::DeletedDnsRecord => Some(Route::Dns),
            Self::RestartedPgBouncer | Self::EditedPgBouncerEntry => Some(Route::PgBouncer),
            _ => self.stopped_route(),
        }
    }

    /// The route whose program stays stopped until [`HealingGroup::end_faults`].
    pub fn stopped_route(self) -> Option<Route> {
        match self {
            Self::StoppedDns | Self::FailoverWithoutDns => Some(Route::Dns),
            Self::StoppedPgBouncer | Self::FailoverWithoutPgBouncer => Some(Route::PgBouncer),
            _ => None,
        }
    }

    /// Whether the fault harms a server or its host, and not only a route.
    pub fn hits_server(self) -> bool {
        self.route().is_none() || matches!(self, Self::FailoverWithoutDns | Self::FailoverWithoutPgBouncer)
    }

    pub fn applies_to(self, is_primary: bool) -> bool {
        match self {
            Self::UnknownSynchronousStandby
            | Self::ExhaustedConnections
            | Self::FailoverWithSlowStandby
            | Self::TotalPowerLoss => is_primary,
            Self::PausedReplay | Self::StrayCopy => !is_primary,
            _ => is_primary || self.route().is_none(),
        }
    }
}

/// A fault on one host.
#[derive(Debug, Clone, Copy)]
pub struct InjectedFault {
    pub fault: Fault,
    pub host: usize,
    pub is_primary: bool,
}

impl fmt::Display for InjectedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = if self.fault.route().is_some() { " with primary" } else { "" };
        write!(f, "{}{role} {}", self.kind(), HOSTS[self.host])
    }
}

/// Ends a fault, apart from what [`HealingGroup::end_faults`] does.
pub type FaultUndo = Box<dyn FnOnce(&HealingGroup) -> Result<()>>;

impl InjectedFault {
    /// The fault and the role of its host.
    pub fn kind(self) -> String {
        match self.fault.route() {
            Some(_) => format!("{:?}", self.fault),
            None => format!("{:?} of {}", self.fault, if self.is_primary { "primary" } else { "standby" }),
        }
    }

    /// Whether writes must resume while the fault lasts. Any other fault needs an operator, and so an alert.
    pub fn is_healed(self) -> bool {
        Fault::CRASHES.contains(&self.fault)
            || self.fault.route().is_some()
            || matches!(
                self.fault,
                Fault::UnknownSynchronousStandby | Fault::FailoverWithSlowStandby | Fault::TotalPowerLoss
            )
            || (self.fault == Fault::FrozenDisk && self.is_primary)
    }

    pub fn may_cause_failover(self) -> bool {
        (self.is_healed() && self.fault.hits_server()) || self.fault == Fault::FullDisk
    }

    pub fn is_named_by(self, alert: &ObservedAlert, group: &HealingGroup) -> bool {
        let says = |text: &str| alert.text.contains(text);
        let mut words = alert.text.split(|c: char| !c.is_ascii_alphanumeric());
        let names_host = words.any(|word| word == HOSTS[self.host] || word == MEMBERS[self.host]);
        // Status must be as severe as the effect on clients.
        let is_outage = |cause: &str| says(cause) && (alert.is_critical || !self.is_primary);
        match self.fault {
            Fault::PowerLoss
            | Fault::Isolation
            | Fault::CutLink
            | Fault::FailoverWithSlowStandby
            | Fault::TotalPowerLoss
            | Fault::FailoverWithoutDns
            | Fault::FailoverWithoutPgBouncer => names_host || says(NO_QUORUM),
            Fault::KilledServer | Fault::FrozenServer => names_host,
            Fault::FrozenDisk => names_host && is_outage("disk"),
            // PostgreSQL may crash on a full disk before Baton's next sample.
            Fault::FullDisk => names_host && (is_outage("disk") || group.servers[self.host].postmaster().is_none()),
            Fault::ReadOnly => names_host && is_outage("default_transaction_read_only"),
            Fault::UnknownSynchronousStandby => is_outage("synchronous_standby_names"),
            Fault::PausedReplay => names_host && says("paused"),
            Fault::ExhaustedConnections => is_outage("connection slots"),
            Fault::WrongSecret => names_host && says("BTN-0840"),
            Fault::StrayCopy => names_host && says("shared-standby-name"),
            Fault::RemovedVirtualIp
            | Fault::StoppedDns
            | Fault::RestartedDns
            | Fault::EditedDnsRecord
            | Fault::DeletedDnsRecord
            | Fault::StoppedPgBouncer
            | Fault::RestartedPgBouncer
            | Fault::EditedPgBouncerEntry => self.fault.route().is_some_and(|route| alert.explains(route)),
        }
    }

    pub fn start(self, group: &mut HealingGroup) -> Result<Option<FaultUndo>> {
        let (host, next_host) = (self.host, (self.host + 1) % SERVERS);
        let undo: FaultUndo = match self.fault {
            Fault::PowerLoss => return group.power_off(host).map(|()| None),
            Fault::KilledServer => return group.servers[host].power_off().map(|()| None),
            Fault::FailoverWithSlowStandby => {
                // The first standby is the preferred target.
                group.servers[if host == SERVERS - 1 { host - 1 } else { SERVERS - 1 }].freeze_process("startup");
                group.wait_for_writer()?;
                return group.power_off(host).map(|()| None);
            }
            Fault::TotalPowerLoss => {
                (0..SERVERS).try_for_each(|host| group.power_off(host))?;
                return group.end_faults().map(|()| None);
            }
            Fault::FrozenServer => {
                group.servers[host].freeze();
                return Ok(None);
            }
            Fault::Isolation => return group.isolate(host).map(|()| None),
            Fault::CutLink => return group.cut(host, next_host).map(|()| None),
            Fault::FrozenDisk => return group.disks[host].freeze().map(|()| None),
            Fault::UnknownSynchronousStandby => {
                group.sql(host, "ALTER SYSTEM SET synchronous_standby_names = 'typo'")?;
                return group.sql(host, "SELECT pg_reload_conf()").map(|()| None);
            }
            Fault::RemovedVirtualIp => return group.remove_virtual_ip(host).map(|()| None),
            Fault::EditedDnsRecord => {
                let standby = group.servers[next_host].address.clone();
                return group.routing_host()?.set_record(Some(&standby)).map(|()| None);
            }
            Fault::DeletedDnsRecord => return group.routing_host()?.set_record(None).map(|()| None),
            Fault::EditedPgBouncerEntry => {
                return group.routing_host()?.pgbouncer.point_to([next_host, host]).map(|()| None);
            }
            Fault::StoppedDns => return group.routing_host()?.bind.stop().map(|()| None),
            Fault::StoppedPgBouncer => return group.routing_host()?.pgbouncer.stop().map(|()| None),
            Fault::RestartedDns => {
                group.routing_host()?.bind.stop()?;
                return group.end_faults().map(|()| None);
            }
            Fault::RestartedPgBouncer => {
                group.routing_host()?.pgbouncer.stop()?;
                return group.end_faults().map(|()| None);
            }
            Fault::FailoverWithoutDns => {
                group.routing_host()?.bind.stop()?;
                return group.power_off(host).map(|()| None);
            }
            Fault::FailoverWithoutPgBouncer => {
                group.routing_host()?.pgbouncer.stop()?;
                return group.power_off(host).map(|()| None);
            }
            Fault::FullDisk => {
                group.disks[host].fill(0)?;
                Box::new(move |group| group.disks[host].free())
            }
            Fault::ReadOnly => {
                set_read_only(group, host, true)?;
                Box::new(move |group| set_read_only(group, host, false))
            }
            Fault::PausedReplay => {
                group.sql(host, "SELECT pg_wal_replay_pause()")?;
                Box::new(move |group| group.sql(host, "SELECT pg_wal_replay_resume()"))
            }
            Fault::ExhaustedConnections => {
                let sessions = exhaust_connections(group, host, APPLICATION_ROLE);
                Box::new(move |_| {
                    sessions.abort();
                    Ok(())
                })
            }
            Fault::WrongSecret => {
                let secret = group.cluster.agent_directory(HOSTS[host]).join("secrets/replication");
                fs::write(&secret, "wrong")?;
                Box::new(move |_| Ok(fs::write(secret, REPLICATION_PASSWORD)?))
            }
            Fault::StrayCopy => {
                let copy = StandbyCopy::take(&group.servers[host], &group.registry)?;
                group.on_host(host, || copy.start())?;
                Box::new(move |_| copy.remove())
            }
        };
        Ok(Some(undo))
    }
}

pub fn set_read_only(group: &HealingGroup, host: usize, is_on: bool) -> Result<()> {
    group.sql(host, &format!("ALTER SYSTEM SET default_transaction_read_only = {is_on}"))?;
    group.sql(host, "SELECT pg_reload_conf()")
}

/// Takes every connection slot that becomes free, until the task is aborted.
pub fn exhaust_connections(group: &HealingGroup, host: usize, role: &str) -> JoinHandle<()> {
    const RETRY_INTERVAL: Duration = Duration::from_millis(200);
    let (server, mut config) = (&group.servers[host], tokio_postgres::Config::new());
    config.host(&server.address).port(server.port).user(role).dbname("postgres");
    group.runtime.spawn(async move {
        let mut sessions = Vec::new();
        loop {
            match config.connect(NoTls).await {
                Ok(session) => sessions.push(session),
                Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    })
}
