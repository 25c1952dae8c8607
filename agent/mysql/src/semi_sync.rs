//! Reads and sets the two sides of semi-synchronous replication.

use baton_model::{
    database::mysql::{MySqlFlavor, SemiSyncSettings, SemiSyncState},
    outcome::Fault,
};

use super::{
    client::{Client, Row},
    stop::LIFT_SUPER_READ_ONLY,
};

pub(super) fn parse(variables: &Row, status: &Row) -> SemiSyncState {
    let source = variables.is_on("rpl_semi_sync_source_enabled").then(|| SemiSyncSettings {
        timeout_ms: variables.number("rpl_semi_sync_source_timeout"),
        after_commit: variables.text("rpl_semi_sync_source_wait_point") == "AFTER_COMMIT",
        replica_count: variables.number::<u32>("rpl_semi_sync_source_wait_for_replica_count").max(1),
        waits_without_replica: variables.is_on("rpl_semi_sync_source_wait_no_replica"),
    });
    SemiSyncState {
        is_waiting: source.is_some() && status.is_on("rpl_semi_sync_source_status"),
        source,
        replicas: status.number("rpl_semi_sync_source_clients"),
        acknowledges: variables.is_on("rpl_semi_sync_replica_enabled"),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Source,
    Replica,
}

/// The variables of one side. MariaDB and MySQL's earlier plugins name them after master and slave.
#[derive(Debug, Clone, Copy)]
pub(super) struct SemiSyncPlugin {
    flavor: MySqlFlavor,
    side: Side,
    has_old_names: bool,
}

impl SemiSyncPlugin {
    fn role_name(self, side: Side) -> &'static str {
        match (side, self.has_old_names) {
            (Side::Source, true) => "master",
            (Side::Source, false) => "source",
            (Side::Replica, true) => "slave",
            (Side::Replica, false) => "replica",
        }
    }

    pub fn set(self, variable: &str, value: impl std::fmt::Display) -> String {
        format!("SET GLOBAL rpl_semi_sync_{}_{variable} = {value};", self.role_name(self.side))
    }

    /// Enables the source side. Turning it off first ends a fallback to asynchronous replication.
    pub fn enable_source(self, settings: &SemiSyncSettings) -> String {
        let replica = self.role_name(Side::Replica);
        let count = self.set(&format!("wait_for_{replica}_count"), settings.replica_count.max(1));
        [
            self.set("enabled", 0),
            self.set("timeout", settings.timeout_ms),
            self.set("wait_point", if settings.after_commit { "AFTER_COMMIT" } else { "AFTER_SYNC" }),
            self.set(&format!("wait_no_{replica}"), u8::from(settings.waits_without_replica)),
            self.flavor.pick(String::new(), count),
            self.set("enabled", 1),
        ]
        .concat()
    }

    /// Sets how long commits wait, without ending a fallback.
    pub fn restore_source(self, settings: &SemiSyncSettings) -> String {
        let no_wait = self.set(&format!("wait_no_{}", self.role_name(Side::Replica)), 0);
        self.set("timeout", settings.timeout_ms) + if settings.waits_without_replica { "" } else { &no_wait }
    }
}

impl Client<'_> {
    /// Returns the plugin of one side, and whether the server has it.
    pub async fn find_plugin(self, side: Side) -> Result<(SemiSyncPlugin, bool), Fault> {
        let mut plugin = SemiSyncPlugin { flavor: self.flavor(), side, has_old_names: true };
        if self.flavor() == MySqlFlavor::MariaDb {
            return Ok((plugin, true));
        }

        let query =
            "SELECT plugin_name AS name FROM information_schema.plugins WHERE plugin_name LIKE 'rpl_semi_sync%'";
        let [rows] = self.query([query]).await?;
        let has = |role_name: &str| rows.iter().any(|row| row.text("name").ends_with(role_name));
        plugin.has_old_names = has(plugin.role_name(side));
        Ok((plugin, has(plugin.role_name(side))))
    }

    /// MySQL's manual installs only one side on each server. The server must be read-only.
    pub async fn ensure_plugin(self, side: Side) -> Result<SemiSyncPlugin, Fault> {
        let (plugin, is_installed) = self.find_plugin(side).await?;
        if !is_installed {
            self.install_plugin(plugin).await?;
        }
        Ok(plugin)
    }

    pub async fn install_plugin(self, plugin: SemiSyncPlugin) -> Result<(), Fault> {
        let role_name = plugin.role_name(plugin.side);
        let install = format!("INSTALL PLUGIN rpl_semi_sync_{role_name} SONAME 'semisync_{role_name}.so'");
        let installed = self.execute(&format!("{LIFT_SUPER_READ_ONLY} {install}")).await;
        installed.and(self.execute("SET GLOBAL super_read_only = 1").await)
    }
}
