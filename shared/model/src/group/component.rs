//! Components: the services of a group that agents probe, some of which may run only on the primary.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    action::{
        ActionParams as _, ActionSpec, Capability, process::ProcessStopParams, service::ServiceStopParams,
        virtual_ip::VirtualIpParams,
    },
    action::{
        coerce_scalars,
        dns::DnsRecordParams,
        exec::CommandSpec,
        mysql::MySqlProbe,
        pgbouncer::PgBouncerRouteParams,
        process::ProcessSelector,
        service::ServiceManagerSpec,
        sql::SqlQueryParams,
        virtual_ip::VirtualIpProbe,
        wait::{HttpProbe, TcpProbe},
    },
    ids::{HostRole, RunbookName},
    schema,
    text::TextWithSecrets,
    time::TimeSpan,
};

/// Maximum number of components per group. It limits the size of the message that tells a host its role and components.
pub const COMPONENTS_MAX: usize = 64;

/// A service or process that is monitored on the hosts of one role.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Component")]
pub struct MonitoredComponent {
    /// The host role, such as `database`. The component is probed on the hosts that have this role.
    pub on: HostRole,
    /// How to check the component's health: a [`ComponentProbe`]. Strings may contain `${…}` templates that read
    /// `group`, `host` and `vars`.
    #[schemars(with = "ComponentProbe")]
    pub probe: Value,
    /// The component may run only on the primary; on other members the agent stops it. If the group has a lease, it is
    /// also stopped when the lease expires.
    #[serde(default)]
    pub exclusive: bool,
    /// The exclusive component exists only on a member that is detached or lost, such as a primary that a failover has
    /// replaced, and not while a run moves the role to that member. Status does not list it, and it needs no lease.
    /// Its templates can read `host.replaced_at`, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaced_only: bool,
    /// The probe interval, from 100ms to 1h.
    #[serde(default = "default_interval")]
    pub every: TimeSpan,
    /// The timeout of a single probe.
    #[serde(default = "timeout")]
    pub timeout: TimeSpan,
    /// The number of consecutive probe failures after which the component counts as failed.
    #[serde(default = "checks")]
    #[schemars(range(min = 1, max = 100))]
    pub checks: u32,
    /// The action that stops the component: service.stop, process.stop, exec.run, pg.stop, mysql.stop,
    /// net.virtual_ip, slony.fence, mssql.ag.fence or mssql.log_shipping.fence. Default:
    /// stop the probed service or process, or remove the probed virtual IP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Value>")]
    pub stop: Option<BTreeMap<String, Value>>,
    /// A CEL expression that says when the component should be running. While it is false, the component is expected to
    /// be down and raises no alert. It can read `group` and `vars`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alert_when: Option<String>,
    /// Clients reach the primary through this component, so its failure is critical. The value is the runbook that
    /// restores it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<RunbookName>,
    /// Clients are served by this component: the service is down while it has failed on all of the primary's hosts.
    /// It need not run on a standby. If false, the service works without this exclusive component.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serves_clients: Option<bool>,
}

fn default_interval() -> TimeSpan {
    TimeSpan::from_secs(5)
}

fn timeout() -> TimeSpan {
    TimeSpan::from_secs(5)
}

fn checks() -> u32 {
    3
}

/// Agents add jitter of up to one tenth of the probe interval, so that components are not all probed at once.
const JITTER_DIVISOR: u64 = 10;

/// The maximum jitter added to the probe interval `every`.
pub fn jitter(every: TimeSpan) -> u64 {
    every.0 / JITTER_DIVISOR
}

impl MonitoredComponent {
    /// The maximum interval between two probes, including jitter.
    pub fn max_probe_interval(&self) -> TimeSpan {
        TimeSpan(self.every.0 + jitter(self.every))
    }

    /// The longest time from a failure until the component counts as failed.
    pub fn detection_time(&self) -> TimeSpan {
        TimeSpan(self.max_probe_interval().0.saturating_add(self.timeout.0).saturating_mul(self.checks.into()))
    }

    /// Whether the probe only checks the group's PostgreSQL server, as those of the product do.
    pub fn probes_server(&self) -> bool {
        let argv = self.probe["command"]["argv"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let has = |suffix: &str| argv.clone().any(|argument| argument.ends_with(suffix));
        let is_postmaster =
            self.probe.get("process").is_some() && self.stop_action_that(Capability::StopsServer).is_some();
        is_postmaster || (has("/pg_isready") && has("--port=${vars.port}"))
    }

    /// Whether only the result from the primary's hosts counts. All hosts probe the same DNS record.
    pub fn is_judged_on_primary(&self) -> bool {
        self.serves_clients == Some(true) || self.probe.get("dns_record").is_some()
    }

    /// Returns the component's stop action if it has this capability.
    pub fn stop_action_that(&self, capability: Capability) -> Option<(String, Value)> {
        self.stop_action().filter(|(action, _)| ActionSpec::of(action).has(capability))
    }

    /// The action that stops the component, with templates unresolved: its `stop`, or an action derived from its probe.
    pub fn stop_action(&self) -> Option<(String, Value)> {
        if let Some(stop) = &self.stop {
            return stop.iter().next().map(|(name, params)| (name.clone(), params.clone()));
        }
        let (kind, params) = self.probe.as_object()?.iter().next()?;
        match kind.as_str() {
            "service" => Some((ServiceStopParams::SPEC.name.to_owned(), params.clone())),
            "process" => {
                let mut params = params.clone();
                if let Some(fields) = params.as_object_mut() {
                    fields.insert("grace".to_owned(), json!("2s"));
                    fields.insert("settle".to_owned(), json!("0s"));
                }
                Some((ProcessStopParams::SPEC.name.to_owned(), params))
            }
            "virtual_ip" => {
                let mut params = params.clone();
                params.as_object_mut()?.insert("absent".to_owned(), json!(true));
                Some((VirtualIpParams::SPEC.name.to_owned(), params))
            }
            _ => None,
        }
    }
}

/// How a component is probed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ComponentProbe {
    /// Healthy while the service manager reports it as running.
    Service(ServiceProbe),
    /// Healthy while a matching process exists. Its exit is detected immediately.
    Process(ProcessSelector),
    Tcp(TcpProbe),
    Http(HttpProbe),
    /// Healthy while the command exits with 0, unless the probe's `stopped` expression is true.
    Command(CommandProbe),
    /// Healthy while the query returns the expected result.
    Sql(SqlQueryParams),
    /// Healthy while the host has the IP address.
    VirtualIp(VirtualIpProbe),
    /// Healthy while the DNS record has these values.
    DnsRecord(Box<DnsRecordParams>),
    /// Healthy while PgBouncer runs and sends clients to the primary.
    Pgbouncer(Box<PgBouncerRouteParams>),
    /// Healthy while a MariaDB or MySQL server passes a check.
    Mysql(Box<MySqlProbe>),
    /// Healthy while all of these probes pass.
    All(Vec<ListedProbe>),
    /// Healthy while at least one of these probes passes.
    Any(Vec<ListedProbe>),
}

/// One of several probes of a component.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ListedProbe {
    Service(Box<ServiceProbe>),
    Tcp(TcpProbe),
    Http(HttpProbe),
}

impl ListedProbe {
    pub fn to_probe(&self) -> ComponentProbe {
        match self.clone() {
            Self::Service(probe) => ComponentProbe::Service(*probe),
            Self::Tcp(probe) => ComponentProbe::Tcp(probe),
            Self::Http(probe) => ComponentProbe::Http(probe),
        }
    }
}

impl ComponentProbe {
    /// Parses a probe whose templates are resolved. Numbers and booleans are accepted where a string is expected.
    pub fn parse(probe: Value) -> Result<Self, String> {
        let schema = schema::probe_types();
        let read = |probe| serde_json::from_value::<Self>(probe).map_err(|error| error.to_string());
        read(probe.clone()).or_else(|error| read(coerce_scalars(schema, schema, &probe)).map_err(|_| error))
    }
}

/// A command that checks whether the component is running.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CommandProbe {
    /// The program's absolute path, then its arguments.
    pub argv: Vec<String>,
    #[serde(default)]
    pub environment: BTreeMap<String, TextWithSecrets>,
    #[serde(default)]
    pub user: Option<String>,
    #[serde(default)]
    pub directory: Option<String>,
    /// A CEL expression that is true if the component is stopped. It can read `output` (text), `lines` (a list),
    /// `stderr` (text) and `exit_code`. If it is false or unset, exit code 0 means running, and any other code means
    /// unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped: Option<String>,
}

impl CommandProbe {
    pub fn command(&self) -> CommandSpec {
        CommandSpec {
            argv: self.argv.clone(),
            environment: self.environment.clone(),
            user: self.user.clone(),
            directory: self.directory.clone(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceProbe {
    pub name: String,
    #[serde(default)]
    pub manager: ServiceManagerSpec,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: `"${vars.port}"` resolves to a number, which probes rejected although `exec.run` accepted it.
    #[test]
    fn probe_numbers_are_coerced_where_strings_are_expected() {
        for (probe, expected) in [
            (json!({ "service": { "name": 5432 } }), json!({ "service": { "name": "5432" } })),
            (
                json!({ "process": { "program": "postgres", "arguments_contain": 15 } }),
                json!({ "process": { "program": "postgres", "arguments_contain": "15" } }),
            ),
            (json!({ "tcp": { "host": 10, "port": 5432 } }), json!({ "tcp": { "host": "10", "port": 5432 } })),
            (
                json!({ "command": { "argv": ["/bin/ask", 5432, true], "environment": { "PORT": 5432 } } }),
                json!({ "command": { "argv": ["/bin/ask", "5432", "true"], "environment": { "PORT": "5432" } } }),
            ),
        ] {
            let expected: ComponentProbe = serde_json::from_value(expected).expect("a probe");
            assert_eq!(ComponentProbe::parse(probe), Ok(expected));
        }
        assert!(ComponentProbe::parse(json!({ "tcp": { "host": "h", "port": "many" } })).is_err());
    }
}
