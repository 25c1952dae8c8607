//! Logs in to a product's database servers through their agents, in the way that the written group file will.

use std::num::NonZeroU16;

use baton_model::{
    action::sql::SqlTlsMode,
    database::mysql::{MySqlFlavor, MySqlState},
    expression::escape,
    ids::HostName,
    outcome::Fault,
    policy::{CommandLine, CommandPurpose},
};
use baton_planner::discovery::{CatalogQuery, DiscoveryQuery, DiscoveryQueryResult, mysql_client, secret_reference};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::{
    argument_error,
    draft::{DraftHost, GroupDraft},
    slony,
};
use crate::{client::CoordinatorClient, failure::CliError};

/// The keys of a connection that `--connection` can set.
const CONNECTION_KEYS: [&str; 4] = ["tls", "ca_file", "port", "user"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicationKind {
    AvailabilityGroup,
    LogShipping,
    Slony,
    MySql(MySqlFlavor),
}

/// How a product's agents log in to its database servers.
pub struct ProductLogin {
    product: &'static str,
    pub replication: ReplicationKind,
    /// The role of the database hosts.
    pub role: &'static str,
    secret: &'static str,
    user: &'static str,
    /// Keys of the connection, each with the setting that the product takes it from.
    settings: &'static [(&'static str, &'static str)],
    /// The host's setting with the name to connect to, if the product has one.
    host_setting: Option<&'static str>,
}

const LOGINS: [ProductLogin; 7] = [
    ProductLogin {
        product: "sqlserver",
        replication: ReplicationKind::AvailabilityGroup,
        role: "database",
        secret: "sql",
        user: "baton",
        settings: &[("instance_name", "instance_name"), ("user", "user"), ("port", "port"), ("ca_file", "ca_file")],
        host_setting: Some("sql_host"),
    },
    ProductLogin {
        product: "avaya-pom",
        replication: ReplicationKind::AvailabilityGroup,
        role: "database",
        secret: "pom-sql",
        user: "baton",
        settings: &[("instance_name", "instance_name")],
        host_setting: Some("sql_host"),
    },
    ProductLogin {
        product: "genesys-framework",
        replication: ReplicationKind::AvailabilityGroup,
        role: "database",
        secret: "sql",
        user: "baton",
        settings: &[
            ("instance_name", "instance_name"),
            ("user", "sql_user"),
            ("port", "ports.sql"),
            ("ca_file", "ca_file"),
        ],
        host_setting: Some("dns_name"),
    },
    ProductLogin {
        product: "persistent-chat",
        replication: ReplicationKind::LogShipping,
        role: "database",
        secret: "sql",
        user: "baton",
        settings: &[("port", "sql_port")],
        host_setting: None,
    },
    ProductLogin {
        product: "horizon-daas",
        replication: ReplicationKind::Slony,
        role: "appliance",
        secret: "slony",
        user: "slony",
        settings: &[("user", "slony_user"), ("port", "port")],
        host_setting: None,
    },
    ProductLogin {
        product: "mariadb",
        replication: ReplicationKind::MySql(MySqlFlavor::MariaDb),
        role: "db",
        secret: "mariadb",
        user: "baton",
        settings: &[("port", "port")],
        host_setting: None,
    },
    ProductLogin {
        product: "mysql",
        replication: ReplicationKind::MySql(MySqlFlavor::MySql),
        role: "db",
        secret: "mysql",
        user: "baton",
        settings: &[("port", "port"), ("bin_dir", "bin_dir")],
        host_setting: None,
    },
];

impl ProductLogin {
    pub fn find(product: &str) -> Option<&'static Self> {
        LOGINS.iter().find(|login| login.product == product)
    }

    /// Parses the values of `--connection`.
    pub fn parse_overrides(login: Option<&Self>, texts: &[String]) -> Result<Map<String, Value>, CliError> {
        let mut overrides = Map::new();
        for text in texts {
            let invalid = |problem: &str, remedy: String| {
                argument_error(format!("--connection {}: {problem}.", text.split('=').next().unwrap_or(text)), remedy)
            };
            let Some(login) = login.filter(|login| !matches!(login.replication, ReplicationKind::MySql(_))) else {
                return Err(invalid("this product's discovery uses no connection", "Remove it.".to_owned()));
            };
            let pair = text.split_once('=').filter(|(key, value)| CONNECTION_KEYS.contains(key) && !value.is_empty());
            let Some((key, written)) = pair else {
                let remedy = format!("Write KEY=VALUE, with one of the keys {}.", CONNECTION_KEYS.join(", "));
                return Err(invalid("unknown key or no value", remedy));
            };
            if let Some((_, setting)) = login.settings.iter().find(|(known, _)| *known == key) {
                let remedy = match setting.split_once('.') {
                    Some((mapping, field)) => format!("Use --set {mapping}=\"{{ {field}: {written} }}\"."),
                    None => format!("Use --set {setting}={written}."),
                };
                return Err(invalid("the product has a setting for it", remedy));
            }
            let value = match key {
                "port" => written.parse::<NonZeroU16>().map(|port| json!(port)).map_err(|error| error.to_string()),
                "tls" => serde_json::from_value::<SqlTlsMode>(json!(written))
                    .map(|mode| json!(mode))
                    .map_err(|error| error.to_string()),
                _ => Ok(json!(written)),
            };
            let value = value.map_err(|error| invalid(&error, "Correct the value.".to_owned()))?;
            if overrides.insert(key.to_owned(), value).is_some() {
                return Err(invalid("the key is given twice", "Remove one of them.".to_owned()));
            }
        }
        Ok(overrides)
    }

    /// The name or address at which the host's agent reaches the server. SQL Server's certificate has a name, so a
    /// fully qualified host name is better than the address.
    pub fn server_address(&self, host: &DraftHost, draft: &GroupDraft) -> Option<String> {
        let uses_name = match self.replication {
            ReplicationKind::AvailabilityGroup => host.name.as_str().contains('.'),
            // All hosts share one connection, which uses either their names or their addresses.
            ReplicationKind::LogShipping => !draft.hosts.iter().any(|host| host.is_address_given),
            ReplicationKind::Slony | ReplicationKind::MySql(_) => false,
        };
        if uses_name && !host.is_address_given { Some(host.name.to_string()) } else { host.address.clone().ok() }
    }

    /// The keys of the connection to `address`. The clients of MariaDB and MySQL use only the user and the port.
    pub fn connection(&self, address: &str, draft: &GroupDraft, overrides: &Map<String, Value>) -> Value {
        let mut connection = json!({ "host": address, "user": self.user, "password": secret_reference(self.secret) });
        if self.is_sql_server() {
            (connection["kind"], connection["tls"]) = (json!("sqlserver"), json!("verify"));
        }
        for (key, setting) in self.settings {
            let value = match setting.split_once('.') {
                Some((mapping, field)) => draft.setting(mapping).and_then(|mapping| mapping.get(field)),
                None => draft.setting(setting),
            };
            if let Some(value) = value {
                connection[key] = value.clone();
            }
        }
        if uses_windows_account(draft) {
            connection["authentication"] = json!("windows");
            (connection["user"], connection["password"]) = (Value::Null, Value::Null);
        }
        overrides.iter().for_each(|(key, value)| connection[key] = value.clone());
        connection
    }

    /// Makes the group connect to the host's server at the address at which discovery logged in.
    pub fn record_address(&self, host: &mut DraftHost, address: &str, is_required: impl Fn(&str) -> bool) {
        let is_needed = |setting: &&str| is_required(setting) || host.address.as_deref() != Ok(address);
        host.settings.extend(self.host_setting.filter(is_needed).map(|setting| (setting, json!(address))));
    }

    /// The entries of the group file's `connections`.
    pub fn connection_overrides(&self, draft: &GroupDraft, overrides: &Map<String, Value>) -> Vec<(String, Value)> {
        let mut keys = escape(&Value::Object(overrides.clone()));
        let names = match self.replication {
            ReplicationKind::AvailabilityGroup => draft.hosts.iter().map(|host| host.name.as_str()).collect(),
            ReplicationKind::LogShipping => {
                if draft.hosts.iter().any(|host| host.is_address_given) {
                    keys["host"] = json!("${host.address}");
                }
                vec!["sql"]
            }
            ReplicationKind::Slony if slony::is_tenant(draft) => vec!["fdb", "provider"],
            ReplicationKind::Slony => vec!["fdb"],
            ReplicationKind::MySql(_) => Vec::new(),
        };
        names.into_iter().filter(|_| keys != json!({})).map(|name| (name.to_owned(), keys.clone())).collect()
    }

    /// Lists everything that a login needs, because an agent reports only the first thing that is missing.
    pub fn format_requirements(&self, draft: &GroupDraft) -> String {
        let access = match self.replication {
            ReplicationKind::AvailabilityGroup | ReplicationKind::LogShipping => "databases = [\"master\"]".to_owned(),
            ReplicationKind::Slony => format!("databases = {:?}", slony::DATABASES),
            ReplicationKind::MySql(flavor) => {
                let client = CommandLine {
                    argv: vec![mysql_client(flavor, draft.setting("bin_dir").and_then(Value::as_str))],
                    only_for: Some(CommandPurpose::MySql),
                    environment: [("MYSQL_PWD".to_owned(), format!("${{secret('{}')}}", self.secret))].into(),
                    ..CommandLine::default()
                };
                format!("commands = [{client}]")
            }
        };
        let credentials = match uses_windows_account(draft) {
            true => "the server under windows_auth_hosts".to_owned(),
            false => format!("secrets = [{:?}], and the host must have that secret", self.secret),
        };
        let tls = match self.is_sql_server() {
            true => {
                " ADDRESS must be a name in SQL Server's certificate, unless you pass --connection tls=trust. A private \
                 CA needs ca_file, and its path in the policy."
            }
            false => "",
        };
        format!(
            "to discover the replication, each host's policy needs discovery = true, {access} and {credentials}. If the \
             server has another address, write the host as HOST=ADDRESS.{tls} Delete the draft and run the command \
             again, or fill it in."
        )
    }

    fn is_sql_server(&self) -> bool {
        matches!(self.replication, ReplicationKind::AvailabilityGroup | ReplicationKind::LogShipping)
    }
}

fn uses_windows_account(draft: &GroupDraft) -> bool {
    draft.setting("windows_authentication") == Some(&Value::Bool(true))
}

/// Runs discovery queries on the server of one host.
pub struct ServerInspector<'a> {
    pub client: &'a mut CoordinatorClient,
    pub login: &'a ProductLogin,
    pub host: &'a HostName,
    /// From [`ProductLogin::connection`].
    pub connection: Value,
}

impl ServerInspector<'_> {
    pub async fn rows<T: DeserializeOwned>(&mut self, database: &str, query: CatalogQuery) -> Result<Vec<T>, Fault> {
        let mut connection = self.connection.clone();
        connection["database"] = json!(database);
        let query = DiscoveryQuery::Sql { connection: parse_login(connection)?, query };
        parse_result(self.run(&query).await?["rows"].take())
    }

    pub async fn mysql_state(&mut self) -> Result<MySqlState, Fault> {
        let is_mariadb = self.login.replication == ReplicationKind::MySql(MySqlFlavor::MariaDb);
        let query = DiscoveryQuery::MySqlState {
            flavor: if is_mariadb { MySqlFlavor::MariaDb } else { MySqlFlavor::MySql },
            bin_dir: parse_login(self.connection["bin_dir"].clone())?,
            host: parse_login(self.connection["host"].clone())?,
            port: parse_login(self.connection["port"].clone())?,
            user: self.login.user.to_owned(),
            secret: self.login.secret.to_owned(),
        };
        parse_result(self.run(&query).await?)
    }

    async fn run(&mut self, query: &DiscoveryQuery) -> DiscoveryQueryResult {
        let name = format!("{} {}", self.host, json!(query));
        self.client.get::<DiscoveryQueryResult>("discovery", &name).await.map_err(|failure| failure.fault)?
    }
}

fn parse_login<T: DeserializeOwned>(value: Value) -> Result<T, Fault> {
    serde_json::from_value(value).map_err(|error| {
        Fault::new(btn::INVALID_ARGUMENT, format!("invalid connection: {error}."), "Correct --connection or --set.")
    })
}

fn parse_result<T: DeserializeOwned>(value: Value) -> Result<T, Fault> {
    serde_json::from_value(value).map_err(|error| {
        let message = format!("cannot parse the result of a discovery query: {error}.");
        Fault::new(btn::INVALID_DISCOVERY, message, "Install the same version of baton, agents and coordinators.")
    })
}
