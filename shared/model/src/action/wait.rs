//! Checks that wait for a condition until the step times out.
//!
//! Connections are made from the host on which the step runs.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use crate::{text::TextWithSecrets, time::TimeSpan};

use super::{
    InvalidActionParams,
    exec::{COMMAND_PARAMETERS, COMMAND_RESULT_FIELDS, COMMAND_VARIABLES, CommandSpec, ExecCheckParams},
    http::{self, HttpHeaders, RESPONSE_VARIABLES},
    requirements::PolicyRequirement,
    spec::spec,
    validate::{check_http_probe, check_program},
};

/// A check that the agent runs. Give exactly one of the keys.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[schemars(rename = "Probe")]
pub enum ReadinessProbe {
    /// Succeeds if a port accepts connections.
    Tcp(TcpProbe),
    /// Succeeds if an HTTP response is as expected. It works like `wait.http`.
    Http(HttpProbe),
    /// Succeeds if a read-only command exits with 0.
    Command(CommandSpec),
}

/// A TCP port to connect to.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TcpProbe {
    /// The host name or address, such as `127.0.0.1`.
    pub host: String,
    /// The TCP port, such as `5432`.
    pub port: u16,
}

/// An HTTP GET request and its expected response.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HttpProbe {
    /// An `http://` or `https://` URL.
    pub url: String,
    /// The expected status code.
    #[serde(default = "default_status")]
    pub status: u16,
    /// Text that the body must contain.
    #[serde(default)]
    pub body_contains: Option<String>,
    /// For HTTPS: path on the host of a PEM file with CA certificates. Default: the system trust store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<String>,
    /// For HTTPS: set to `false` to skip certificate verification. Default: `true`.
    #[serde(default = "crate::default_true", skip_serializing_if = "is_true")]
    pub verify: bool,
}

fn default_status() -> u16 {
    200
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_true(value: &bool) -> bool {
    *value
}

fn default_interval() -> TimeSpan {
    TimeSpan(500)
}

/// Waits until a TCP port accepts connections, or until it refuses them.
///
/// - Policy: no entry is needed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WaitTcpParams {
    /// The host name or address, such as `127.0.0.1`.
    pub host: String,
    /// The TCP port, such as `5432`.
    pub port: u16,
    /// Wait until the port refuses connections instead.
    #[serde(default)]
    pub closed: bool,
    /// The interval between attempts.
    #[serde(default = "default_interval")]
    pub every: TimeSpan,
}

spec! {
    WaitTcpParams = "wait.tcp", ReadOnly, level: 1, timeout: 300, [Waits];
    // Probing a port needs no permission on this host.
    policy: |_, _| {};
}

/// Waits until an HTTP endpoint gives the expected response.
///
/// - Policy: `ca_file` under `paths`. With `headers`, also the URL under `urls`.
///
/// The agent uses HTTP/1.1. It does not follow a redirect, and treats the redirect's status as the response.
///
/// For HTTPS, the certificate must be valid for the URL's host, which may be an IP address. A self-signed certificate
/// is accepted if `ca_file` contains it. While the certificate is rejected, the action keeps waiting, and its output
/// shows the certificate's names, issuer and expiry date.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WaitHttpParams {
    /// An `http://` or `https://` URL.
    pub url: String,
    /// The expected status code.
    #[serde(default = "default_status")]
    pub status: u16,
    /// Text that must occur in the first MiB of the body.
    #[serde(default)]
    pub body_contains: Option<String>,
    /// For HTTPS: a PEM file on the host with the only CA certificates to trust. Default: the system trust store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<String>,
    /// For HTTPS: set to `false` to accept any certificate, such as a component's self-signed one. The check then does
    /// not prove which server responded. Default: `true`.
    #[serde(default = "crate::default_true", skip_serializing_if = "is_true")]
    pub verify: bool,
    /// The request headers, as for `http.request`. With `verify: false`, secrets are sent only to a loopback address.
    /// Requires feature level 7.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: HttpHeaders,
    /// A CEL expression over `status`, `body` and `json` that must be true, such as `json.role == 'primary'`. If it
    /// uses `status`, the status need not be 200. Requires feature level 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect: Option<String>,
    /// The interval between attempts.
    #[serde(default = "default_interval")]
    pub every: TimeSpan,
}

spec! {
    WaitHttpParams = "wait.http", ReadOnly, level: 1, timeout: 300, [Waits],
        expect: Some(RESPONSE_VARIABLES);
    policy: |p, needs| {
        // Headers can carry a secret or a login, so they may be sent only to listed URLs.
        needs.declared.extend((!p.headers.is_empty()).then(|| PolicyRequirement::Url(p.url.clone())));
        p.headers.values().for_each(|text| needs.text(text));
        p.ca_file.iter().for_each(|path| needs.path(path));
    };
    check: |p, _| check_http_probe(&p.probe()).or_else(|| p.find_invalid_headers());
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

/// Repeats a read-only command until it exits with 0, or until its result is as expected.
///
/// - Policy: the command, as for `exec.run`.
/// - Registers: the same fields as `exec.check`.
///
/// All parameters except `argv` and `every` require feature level 4.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WaitUntilParams {
    /// The program's absolute path, then its arguments. It must be read-only, because dry runs execute it too.
    pub argv: Vec<String>,
    /// Environment variables for the command.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub environment: BTreeMap<String, TextWithSecrets>,
    /// The user that runs the command. Default: the agent's user.
    pub user: Option<String>,
    /// The working directory.
    pub directory: Option<String>,
    /// Text to write to standard input.
    pub stdin: Option<TextWithSecrets>,
    /// A CEL expression that must be true, as for `exec.check`.
    pub expect: Option<String>,
    /// The interval between attempts.
    #[serde(default = "default_interval")]
    pub every: TimeSpan,
}

spec! {
    WaitUntilParams = "wait.until", ReadOnly, level: 1, timeout: 300, [Waits],
        executes: COMMAND_PARAMETERS,
        expect: Some(COMMAND_VARIABLES),
        result_fields: &COMMAND_RESULT_FIELDS;
    policy: |p, needs| needs.check(&p.check());
    check: |p, name| check_program(name, &p.argv);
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

/// Waits for a fixed time. Use it only if there is no condition to wait for.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WaitPauseParams {
    /// How long to wait.
    pub lasts: TimeSpan,
}

spec! {
    WaitPauseParams = "wait.pause", ReadOnly, level: 4, timeout: 3600, [Waits];
    policy: |_, _| {};
}
