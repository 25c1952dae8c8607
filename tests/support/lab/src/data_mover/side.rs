//! Defines the primary and secondary sites of a Data Mover installation, with the names, ports and services of their
//! machines. The simulated Data Mover, Baton's group file and the test scenario all use these definitions.

/// The primary or secondary set of Data Mover servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataMoverSite {
    Primary,
    Secondary,
}

pub const DAEMON: &str = "dmdaemon";
pub const REST: &str = "dmrest";
pub const AGENT: &str = "dmagent";
pub const BROKER: &str = "activemq";
pub const DSA: &str = "dsc";
pub const SYNC: &str = "dmsync";
/// The services that run on a Data Mover server, in start order. The repository database is not included.
pub const SERVER_SERVICES: [&str; 5] = [BROKER, DSA, DAEMON, REST, SYNC];

pub const DAEMON_PORT: u16 = 25168;
pub const REST_PORT: u16 = 1443;
pub const AGENT_PORT: u16 = 25268;
pub const BROKER_PORT: u16 = 61616;
pub const DSA_PORT: u16 = 25368;
/// The port of the service that monitors repository replication. Nothing connects to this port. The service binds it
/// only so that a second instance cannot start.
pub const SYNC_PORT: u16 = 25468;

/// The Data Mover daemon's settings file. The tests also store the epoch in it, a counter of primary changes that they
/// use to detect split brain.
pub const PROPERTIES: &str = "/etc/opt/teradata/datamover/daemon.properties";
/// A Data Mover agent's settings file.
pub const AGENT_PROPERTIES: &str = "/etc/opt/teradata/datamover/agent.properties";
/// The directory in which switchback stores repository dumps.
pub const COPIES: &str = "/var/copies";

impl DataMoverSite {
    pub const BOTH: [Self; 2] = [Self::Primary, Self::Secondary];

    pub fn other(self) -> Self {
        if self == Self::Primary { Self::Secondary } else { Self::Primary }
    }

    /// Returns this site's member name in the Baton group.
    pub fn name(self) -> &'static str {
        if self == Self::Primary { "primary" } else { "secondary" }
    }

    /// Returns the machine that runs everything except the Data Mover agents.
    pub fn server(self) -> &'static str {
        if self == Self::Primary { "dm1" } else { "dm2" }
    }

    /// Returns the machines that run a Data Mover agent.
    pub fn agents(self) -> [&'static str; 3] {
        if self == Self::Primary { ["dma1", "dma2", "dma3"] } else { ["dmb1", "dmb2", "dmb3"] }
    }

    pub fn machines(self) -> [&'static str; 4] {
        let [one, two, three] = self.agents();
        [self.server(), one, two, three]
    }

    /// Returns the last octet of a machine's IP address at this site. `machine` is 0 for the Data Mover server, and
    /// higher for its agent machines. The primary and secondary servers use octets 1 and 2, because the ports on those
    /// addresses are known to be free.
    pub(super) fn host(self, machine: usize) -> u8 {
        let (server, agents) = if self == Self::Primary { (1, 10) } else { (2, 20) };
        if machine == 0 { server } else { agents + machine as u8 }
    }
}

/// Lists every (machine, service) pair of Data Mover, excluding the repositories.
pub fn services() -> Vec<(&'static str, &'static str)> {
    let of = |side: DataMoverSite| {
        let server = SERVER_SERVICES.map(|service| (side.server(), service));
        server.into_iter().chain(side.agents().map(|machine| (machine, AGENT)))
    };
    DataMoverSite::BOTH.into_iter().flat_map(of).collect()
}
