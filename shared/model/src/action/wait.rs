//! Read-only actions that wait for a condition until a deadline.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{text::TextWithSecrets, time::TimeSpan};

use super::{
    InvalidActionParams,
    exec::{CommandSpec, ExecCheckParams},
    http::{self, HttpHeaders},
};

/// A check that the agent runs: a TCP connection, an HTTP request or a command.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[schemars(rename = "Probe")]
pub enum ReadinessProbe {
    Tcp(TcpProbe),
    Http(HttpProbe),
    Command(CommandSpec),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TcpProbe {
    pub host: String,
    pub port: u16,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HttpProbe {
    /// `http://host:port/path`, or `https`.
    pub url: String,
    #[serde(default = "default_status")]
    pub status: u16,
    /// Text that the body must contain.
    #[serde(default)]
    pub body_contains: Option<String>,
    /// For HTTPS: path on the host of a PEM file with CA certificates. Default: the system trust store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<String>,
    /// For HTTPS: set to `false` to skip certificate verification.
    #[serde(default = "default_true", skip_serializing_if = "is_true")]
    pub verify: bool,
}

fn default_status() -> u16 {
    200
}

fn default_true() -> bool {
    true
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_true(value: &bool) -> bool {
    *value
}

fn default_interval() -> TimeSpan {
    TimeSpan(500)
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WaitTcpParams {
    pub host: String,
    pub port: u16,
    /// Wait until the port refuses connections instead.
    #[serde(default)]
    pub closed: bool,
    #[serde(default = "default_interval")]
    pub every: TimeSpan,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WaitHttpParams {
    /// `http://host:port/path`, or `https`.
    pub url: String,
    #[serde(default = "default_status")]
    pub status: u16,
    #[serde(default)]
    pub body_contains: Option<String>,
    /// For HTTPS: path on the host of a PEM file with CA certificates. Default: the system trust store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<String>,
    /// For HTTPS: set to `false` to skip certificate verification.
    #[serde(default = "default_true", skip_serializing_if = "is_true")]
    pub verify: bool,
    /// Request headers. With them, the host's policy must list the URL.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: HttpHeaders,
    /// A CEL expression over `status`, `body` (text) and `json` that must be true. If it uses `status`, the status need
    /// not be 200.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect: Option<String>,
    #[serde(default = "default_interval")]
    pub every: TimeSpan,
}

impl WaitHttpParams {
    pub fn has_default_status(&self) -> bool {
        self.status == default_status()
    }

    /// Finds a reason why the headers cannot be sent to the URL.
    pub fn find_invalid_headers(&self) -> Option<InvalidActionParams> {
        if self.headers.is_empty() {
            return None;
        }
        match http::parse_request_url(&self.url) {
            Ok(url) => http::check_headers(&self.headers)
                .or_else(|| http::check_secret_transport(&url, self.verify, self.headers.values())),
            Err(invalid) => Some(invalid),
        }
    }

    /// The probe that is repeated.
    pub fn probe(&self) -> HttpProbe {
        HttpProbe {
            url: self.url.clone(),
            status: self.status,
            body_contains: self.body_contains.clone(),
            ca_file: self.ca_file.clone(),
            verify: self.verify,
        }
    }
}

/// Repeats a read-only command, as in `exec.check`, until its result is as expected.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WaitUntilParams {
    /// The program's absolute path, then its arguments. It must be read-only, because dry runs execute it too.
    pub argv: Vec<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub environment: BTreeMap<String, TextWithSecrets>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// Text to write to standard input.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stdin: Option<TextWithSecrets>,
    /// A CEL expression over `output` (text), `lines` (a list), `stderr` (text) and `exit_code` that must be true.
    /// Unless it uses `exit_code`, the command must also exit with 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect: Option<String>,
    #[serde(default = "default_interval")]
    pub every: TimeSpan,
}

impl WaitUntilParams {
    /// The check that is repeated.
    pub fn check(&self) -> ExecCheckParams {
        ExecCheckParams {
            argv: self.argv.clone(),
            environment: self.environment.clone(),
            user: self.user.clone(),
            directory: self.directory.clone(),
            stdin: self.stdin.clone(),
            expect: self.expect.clone(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WaitPauseParams {
    /// How long to wait.
    pub lasts: TimeSpan,
}
