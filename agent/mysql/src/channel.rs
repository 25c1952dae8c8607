//! Reads and changes the default replication channel.

use std::time::Duration;

use OptionKind::{Switch, Text, Verbatim};
use baton_model::{
    action::mysql::ReplicaOptions,
    database::mysql::{MySqlFlavor, MySqlState, ReceiverState, ReplicationChannel},
    outcome::Fault,
};
use tokio::time::timeout;

use super::{
    client::{Client, DEFAULT_PORT, Row, ServerError, quote},
    state::parse_gtids,
};

/// The position of the first event in a log file.
const LOG_START: u64 = 4;
const ERROR_CHARS_MAX: usize = 400;
/// An applier that has applied every complete transaction stops at once, unless it waits for the rest of another.
const KILL_WORKERS_AFTER: Duration = Duration::from_millis(300);

const MYSQL_CONFIGURATION: &str = "SELECT * FROM performance_schema.replication_connection_configuration
    JOIN performance_schema.replication_applier_configuration USING (channel_name) WHERE channel_name = ''";
const BUSY_WORKERS: &str = "SELECT processlist_id AS id FROM performance_schema.replication_applier_status_by_worker
    JOIN performance_schema.threads USING (thread_id) WHERE channel_name = '' AND applying_transaction != ''";

#[derive(Clone, Copy)]
enum OptionKind {
    Switch,
    Text,
    /// A number, a keyword or an account.
    Verbatim,
}

/// Each option, with the column that has its value.
const MARIADB_OPTIONS: &[(&str, &str, OptionKind)] = &[
    ("MASTER_CONNECT_RETRY", "connect_retry", Verbatim),
    ("MASTER_DELAY", "sql_delay", Verbatim),
    ("MASTER_SSL", "source_ssl_allowed", Switch),
    ("MASTER_SSL_VERIFY_SERVER_CERT", "source_ssl_verify_server_cert", Switch),
    ("MASTER_SSL_CA", "source_ssl_ca_file", Text),
    ("MASTER_SSL_CAPATH", "source_ssl_ca_path", Text),
    ("MASTER_SSL_CERT", "source_ssl_cert", Text),
    ("MASTER_SSL_KEY", "source_ssl_key", Text),
    ("MASTER_SSL_CIPHER", "source_ssl_cipher", Text),
    ("MASTER_SSL_CRL", "source_ssl_crl", Text),
    ("MASTER_SSL_CRLPATH", "source_ssl_crlpath", Text),
    ("MASTER_HEARTBEAT_PERIOD", "replica_heartbeat_period", Verbatim),
];
const MYSQL_OPTIONS: &[(&str, &str, OptionKind)] = &[
    ("SOURCE_SSL", "ssl_allowed", Switch),
    ("SOURCE_SSL_VERIFY_SERVER_CERT", "ssl_verify_server_certificate", Switch),
    ("SOURCE_SSL_CA", "ssl_ca_file", Text),
    ("SOURCE_SSL_CAPATH", "ssl_ca_path", Text),
    ("SOURCE_SSL_CERT", "ssl_certificate", Text),
    ("SOURCE_SSL_KEY", "ssl_key", Text),
    ("SOURCE_SSL_CRL", "ssl_crl_file", Text),
    ("SOURCE_SSL_CRLPATH", "ssl_crl_path", Text),
    ("SOURCE_SSL_CIPHER", "ssl_cipher", Text),
    ("SOURCE_TLS_CIPHERSUITES", "tls_ciphersuites", Text),
    ("SOURCE_TLS_VERSION", "tls_version", Text),
    ("SOURCE_PUBLIC_KEY_PATH", "public_key_path", Text),
    ("GET_SOURCE_PUBLIC_KEY", "get_public_key", Switch),
    ("SOURCE_CONNECT_RETRY", "connection_retry_interval", Verbatim),
    ("SOURCE_RETRY_COUNT", "connection_retry_count", Verbatim),
    ("SOURCE_HEARTBEAT_PERIOD", "heartbeat_interval", Verbatim),
    ("SOURCE_DELAY", "desired_delay", Verbatim),
    ("SOURCE_COMPRESSION_ALGORITHMS", "compression_algorithm", Text),
    ("SOURCE_ZSTD_COMPRESSION_LEVEL", "zstd_compression_level", Verbatim),
    ("PRIVILEGE_CHECKS_USER", "privilege_checks_user", Verbatim),
    ("REQUIRE_ROW_FORMAT", "require_row_format", Switch),
    ("REQUIRE_TABLE_PRIMARY_KEY_CHECK", "require_table_primary_key_check", Verbatim),
    ("GTID_ONLY", "gtid_only", Switch),
];

/// Parses a row of `SHOW REPLICA STATUS`.
pub(super) fn parse(client: Client<'_>, row: &Row) -> Result<ReplicationChannel, Fault> {
    let flavor = client.flavor();
    let error = |name: &str| row.get(name).filter(|text| !text.is_empty());
    let shorten = |text: &str| text.chars().take(ERROR_CHARS_MAX).collect();
    let receiver = match row.text("replica_io_running") {
        "Yes" => ReceiverState::Connected,
        "No" => ReceiverState::Stopped,
        _ => ReceiverState::Connecting,
    };

    // MariaDB also deletes the relay log when a thread starts while both are stopped.
    let source_server_id = row.number("source_server_id");
    let is_relay_log_new = flavor == MySqlFlavor::MariaDb && row.number::<u64>("relay_log_pos") <= LOG_START;

    Ok(ReplicationChannel {
        name: row.text(flavor.pick("connection_name", "channel_name")).to_owned(),
        source_host: row.text("source_host").to_owned(),
        source_server_id,
        receiver,
        is_applying: row.is_on("replica_sql_running"),
        receiver_error: error("last_io_error").map(shorten),
        is_login_refused: row.number::<u16>("last_io_errno") == ServerError::AccessDenied as u16,
        applier_error: error("last_sql_error").map(shorten),
        received: parse_gtids(client, row.text(flavor.pick("gtid_io_pos", "retrieved_gtid_set")))?,
        received_bytes: row.number("read_source_log_pos"),
        lag_seconds: row.text("seconds_behind_source").parse().ok(),
        delay_seconds: row.number("sql_delay"),
        has_filter: row.has_value_under("replicate_"),
        uses_gtids: flavor.pick(row.text("using_gtid") != "No", row.is_on("auto_position")),
        is_idle: row.text("replica_sql_running_state").contains("has read all relay log"),
        may_have_dropped_relay_log: receiver != ReceiverState::Connected && (source_server_id == 0 || is_relay_log_new),
    })
}

fn format_options(flavor: MySqlFlavor, row: &Row) -> String {
    let format = |&(option, column, kind): &(&str, &str, OptionKind)| {
        let value = match (kind, row.get(column)) {
            (_, None) => "NULL".to_owned(),
            (Switch, _) => u8::from(row.is_on(column)).to_string(),
            // An empty list of versions would allow none.
            (Text, Some("")) if column == "tls_version" => return None,
            (Text, Some(text)) => quote(text),
            (Verbatim, Some(value)) => value.to_owned(),
        };
        Some(format!(", {option}={value}"))
    };
    flavor.pick(MARIADB_OPTIONS, MYSQL_OPTIONS).iter().filter_map(format).collect()
}

pub(super) fn default_options(flavor: MySqlFlavor) -> ReplicaOptions {
    let mysql = ", SOURCE_SSL=1, SOURCE_CONNECT_RETRY=2, SOURCE_RETRY_COUNT=1000000";
    ReplicaOptions { output: flavor.pick(", MASTER_CONNECT_RETRY=2", mysql).to_owned(), acknowledges: false }
}

impl Client<'_> {
    /// Formats a statement such as `STOP REPLICA IO_THREAD` for the default channel.
    pub fn channel_statement(self, verb: &str, rest: &str) -> String {
        self.flavor().pick(format!("{verb} SLAVE {rest};"), format!("{verb} REPLICA {rest} FOR CHANNEL '';"))
    }

    /// Returns `None` unless the server is a replica.
    pub async fn read_options(self, state: &MySqlState) -> Result<Option<ReplicaOptions>, Fault> {
        if state.replica.is_none() {
            return Ok(None);
        }
        let [rows] = self.query([self.flavor().pick("SHOW ALL SLAVES STATUS", MYSQL_CONFIGURATION)]).await?;
        let default = rows.iter().find(|row| row.text("connection_name").is_empty());
        let acknowledges = state.semi_sync.acknowledges;
        Ok(default.map(|row| ReplicaOptions { output: format_options(self.flavor(), row), acknowledges }))
    }

    /// Stops both threads of a replica whose relay log is about to be deleted.
    pub async fn stop_channel(self) -> Result<(), Fault> {
        let statement = self.channel_statement("STOP", "");
        let mut stop = std::pin::pin!(self.execute(&statement));
        if self.flavor() == MySqlFlavor::MariaDb {
            return stop.await;
        }
        if let Ok(stopped) = timeout(KILL_WORKERS_AFTER, &mut stop).await {
            return stopped;
        }

        // MySQL waits a minute for the rest of a transaction. Killing its worker rolls it back.
        let kill_workers = async {
            let [workers] = self.query([BUSY_WORKERS]).await?;
            self.kill_sessions(&workers).await
        };
        tokio::try_join!(stop, kill_workers).map(drop)
    }

    /// Deletes the relay log, and starts replicating from `source`. If an option is repeated, its last value counts.
    pub async fn change_source(self, state: &MySqlState, source: &str, options: &str) -> Result<(), Fault> {
        let password = self.context.resolve(&self.server.password).await?;
        let (password, user, source) = (quote(password.expose()), quote(&self.server.user), quote(source));
        let port = self.server.port.unwrap_or(DEFAULT_PORT);

        // A syntax error quotes the rest of the statement, so the password comes first.
        let change = match self.flavor() {
            MySqlFlavor::MariaDb => format!(
                "CHANGE MASTER TO MASTER_PASSWORD={password}, MASTER_USER={user}, MASTER_HOST={source}, \
                 MASTER_PORT={port}, MASTER_USE_GTID=slave_pos{options}{};",
                if state.replica.is_none() { ", MASTER_DEMOTE_TO_SLAVE=1" } else { "" }
            ),
            MySqlFlavor::MySql => format!(
                "CHANGE REPLICATION SOURCE TO SOURCE_PASSWORD={password}, SOURCE_USER={user}, SOURCE_HOST={source}, \
                 SOURCE_PORT={port}, SOURCE_AUTO_POSITION=1{options} FOR CHANNEL '';"
            ),
        };

        let mut reset = String::new();
        if state.replica.is_some() {
            self.stop_channel().await?;
            reset = self.channel_statement("RESET", "");
        }
        self.execute(&format!("{reset} {change} {}", self.channel_statement("START", ""))).await
    }

    pub fn no_delay_option(self) -> &'static str {
        self.flavor().pick(", MASTER_DELAY=0", ", SOURCE_DELAY=0")
    }
}
