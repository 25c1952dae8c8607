//! Defines the two Genesys sites, with the names, ports and services of their machines. The simulated Genesys
//! Framework, Baton's group file and the test scenario all use these definitions.

/// One of the two Genesys sites.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum GenesysSite {
    One,
    Two,
}

/// The name of the SQL Server availability group.
pub const GROUP: &str = "Framework";
/// The Configuration database, and the Log databases of both sites.
pub const DATABASES: [&str; 3] = ["config", "logs1", "logs2"];
/// The DNS name of the primary Configuration Server at the active site. The backup server has a separate name.
pub const CONFIG_NAME: &str = "config.framework.lab";
pub const CONFIG_BACKUP_NAME: &str = "config-backup.framework.lab";
/// The name of an extra database that tests create on site 1's SQL Server after setup, to test `add-database`.
pub const ADDED_DATABASE: &str = "reports";

pub const CONFIG_PORT: u16 = 8888;
pub const PROXY_PORT: u16 = 8889;
pub const SCS_PORT: u16 = 7500;
pub const SITE_SCS_PORT: u16 = 7510;
pub const MESSAGE_PORT: u16 = 7120;
pub const COMPONENTS: [(&str, u16); 2] = [("tserver", 5100), ("statserver", 5101)];

pub const CONFIG: &str = "confserv";
pub const CONFIG_BACKUP: &str = "confserv-backup";
pub const SCS: &str = "scs-master";
pub const MESSAGE: &str = "message-server";
pub const SITE_SCS: &str = "scs";
pub const PROXY: &str = "confserv-proxy";

impl GenesysSite {
    pub const BOTH: [GenesysSite; 2] = [GenesysSite::One, GenesysSite::Two];

    pub fn number(self) -> u8 {
        if self == GenesysSite::One { 1 } else { 2 }
    }

    /// Returns this site's member name in the Baton group.
    pub fn name(self) -> String {
        format!("site{}", self.number())
    }

    /// Returns the SQL Server instance name.
    pub fn instance(self) -> String {
        format!("NODE{}", self.number())
    }

    pub fn node(self) -> String {
        format!("node{}", self.number())
    }

    /// The machine with the Configuration Server, the Master Solution Control Server and the Message
    /// Server.
    pub fn conf(self) -> String {
        format!("conf{}", self.number())
    }

    /// Returns the name of the machine that runs the backup server of each Genesys high-availability pair.
    pub fn backup(self) -> String {
        format!("conf{}b", self.number())
    }

    /// Returns the name of the machine that runs a Solution Control Server, the proxy and the other Genesys components.
    pub fn apps(self) -> String {
        format!("apps{}", self.number())
    }

    pub fn machines(self) -> [String; 4] {
        [self.node(), self.conf(), self.backup(), self.apps()]
    }

    /// Returns the last address octet of a machine.
    pub(super) fn host(self, machine: u8) -> u8 {
        self.number() * 10 + machine
    }
}
