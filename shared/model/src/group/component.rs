//! Components: what can be probed of a group, and what must not run where the role is not.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    action::{
        exec::Command,
        process::Selector,
        service::Manager,
        sql::Query,
        wait::{HttpProbe, TcpProbe},
        written,
    },
    ids::HostRole,
    schema,
    text::Text,
    time::Span,
};

/// The most components of one group, so that everything about it fits into one small message to an agent.
pub const COMPONENTS_MAX: usize = 64;

/// Something that runs or does not, on the hosts of one role.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Component {
    /// The host role whose agents ask.
    pub on: HostRole,
    /// A [`ComponentProbe`], strings templated over `group`, `host` and `vars`.
    #[schemars(with = "ComponentProbe")]
    pub probe: Value,
    /// It may run on the primary alone: on other members, the agent stops it. If the group has a lease, it is also
    /// stopped when the lease expires.
    #[serde(default)]
    pub exclusive: bool,
    /// How often it is asked: 100ms to 1h.
    #[serde(default = "every")]
    pub every: Span,
    /// How long one answer may take.
    #[serde(default = "timeout")]
    pub timeout: Span,
    /// How many probes in a row must fail before it counts as failed.
    #[serde(default = "checks")]
    #[schemars(range(min = 1, max = 100))]
    pub checks: u32,
    /// What stops it, where that is not the probe's own service or process: service.stop, process.stop, exec.run or pg.stop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Value>")]
    pub stop: Option<BTreeMap<String, Value>>,
    /// An expression over `group` and `vars`. While it is false, the component is expected to be down and raises no alert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alert_when: Option<String>,
}

fn every() -> Span {
    Span::from_secs(5)
}

fn timeout() -> Span {
    Span::from_secs(5)
}

fn checks() -> u32 {
    3
}

/// Agents wait up to this part longer than `every`, so that not all components are asked at one moment.
const JITTER_PART: u64 = 10;

/// How much longer than `every` the pause between two questions may be.
pub fn jitter(every: Span) -> u64 {
    every.0 / JITTER_PART
}

impl Component {
    /// The longest pause between two probes.
    pub fn longest_pause(&self) -> Span {
        Span(self.every.0 + jitter(self.every))
    }

    /// The action that stops it, templates unresolved: its own `stop`, or the opposite of its probe.
    pub fn stop_action(&self) -> Option<(String, Value)> {
        if let Some(stop) = &self.stop {
            return stop.iter().next().map(|(name, params)| (name.clone(), params.clone()));
        }
        let (kind, params) = self.probe.as_object()?.iter().next()?;
        match kind.as_str() {
            "service" => Some(("service.stop".to_owned(), params.clone())),
            "process" => {
                let mut params = params.clone();
                if let Some(fields) = params.as_object_mut() {
                    fields.insert("grace".to_owned(), json!("2s"));
                    fields.insert("settle".to_owned(), json!("0s"));
                }
                Some(("process.stop".to_owned(), params))
            }
            _ => None,
        }
    }
}

/// How a component is probed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ComponentProbe {
    /// Healthy while its manager says that it runs.
    Service(ServiceProbe),
    /// Healthy while such a process lives; its death is noticed at once.
    Process(Selector),
    Tcp(TcpProbe),
    Http(HttpProbe),
    /// Healthy while it exits 0, unless its answer proves the opposite.
    Command(CommandProbe),
    /// Healthy while it is answered as expected.
    Sql(Query),
}

impl ComponentProbe {
    /// Reads a probe whose strings are resolved. Numbers and booleans are taken where text is expected.
    pub fn read(probe: Value) -> Result<Self, String> {
        let schema = schema::probe_types();
        let read = |probe| serde_json::from_value::<Self>(probe).map_err(|error| error.to_string());
        read(probe.clone()).or_else(|error| read(written(schema, schema, &probe)).map_err(|_| error))
    }
}

/// A program that is asked whether the component runs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CommandProbe {
    /// The program's absolute path, then its arguments.
    pub argv: Vec<String>,
    #[serde(default)]
    pub environment: BTreeMap<String, Text>,
    #[serde(default)]
    pub user: Option<String>,
    #[serde(default)]
    pub directory: Option<String>,
    /// A CEL expression over `output` (text), `lines` (a list), `stderr` (text) and `exit_code`. If it is true, the
    /// component does not run. If it is false, exit code 0 means that it runs, and any other that its state is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped: Option<String>,
}

impl CommandProbe {
    pub fn command(&self) -> Command {
        Command {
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
    pub manager: Manager,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `"${vars.port}"` is a number once it is resolved. Probes refused it, and `exec.run` did not.
    #[test]
    fn a_number_in_a_probe_becomes_text_where_text_is_taken() {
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
            assert_eq!(ComponentProbe::read(probe), Ok(expected));
        }
        assert!(ComponentProbe::read(json!({ "tcp": { "host": "h", "port": "many" } })).is_err());
    }
}
