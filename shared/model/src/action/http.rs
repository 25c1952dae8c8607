//! An action that sends an HTTP request.
//!
//! To wait until an endpoint gives a certain response, use `wait.http`.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    ExpectVariables,
    requirements::PolicyRequirement,
    spec::spec,
    validate::{InvalidActionParams, check_path, invalid_expression},
};
use crate::text::TextWithSecrets;

mod url;

pub use url::{ParsedHttpUrl, percent_decode};

pub(super) const RESPONSE_VARIABLES: ExpectVariables = ExpectVariables {
    names: &["status", "body", "json"],
    examples: "status == 204, body.contains('ready'), json.role == 'primary'",
};

/// Headers that only the HTTP client sets. They select the server behind an address, or decide where the request ends.
const RESERVED_HEADERS: [&str; 5] = ["connection", "content-length", "host", "transfer-encoding", "upgrade"];

/// Request headers by name.
pub type HttpHeaders = BTreeMap<String, TextWithSecrets>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
pub enum HttpMethod {
    Get,
    Post,
    Put,
    Patch,
    Delete,
}

/// Sends one HTTP/1.1 request. Redirects are not followed.
///
/// - Repeatable: only with `unless` or `repeatable`.
/// - Observed by: `unless`.
/// - Policy: each URL under `urls`, and `ca_file` under `paths`.
/// - Registers: `status` and `json`. For a skipped request, they come from the response to `unless`. `json` is null if
///   the body exceeds 16 KiB, and fields such as `password` and `token` are replaced by `[hidden]`.
///
/// ```yaml
/// - on: new.database
///   http.request:
///     method: PUT
///     url: https://lb.example.com/pools/orders
///     headers: { Authorization: "Bearer ${secret('lb')}", Content-Type: application/json }
///     body: '{"primary": "${host.address}"}'
///     unless:
///       url: https://lb.example.com/pools/orders
///       expect: "json.primary == '${host.address}'"
/// ```
///
/// The request is skipped if the response to `unless` is as expected. It is sent if `unless.expect` is false, or if the
/// status is 404 or 410. Any other status, or no response, fails the step unless it is `repeatable`. To handle other
/// statuses yourself, use `status` in `unless.expect`.
///
/// If the agent cannot connect, the task fails. If the request was sent but no response arrived, `unless` determines
/// the outcome. Without `unless`, the outcome is unknown.
///
/// Secrets are sent only over HTTPS, or to `localhost` or a loopback address. HTTPS requests use the proxy under
/// `[outbound]` in `agent.toml`, if there is one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HttpRequestParams {
    /// The request method.
    pub method: HttpMethod,
    /// An `http://` or `https://` URL, without a user name, a fragment, or `.` and `..` segments.
    pub url: String,
    /// The request headers. `Host`, `Connection`, `Content-Length`, `Transfer-Encoding` and `Upgrade` cannot be set.
    #[serde(default)]
    pub headers: HttpHeaders,
    /// The request body. It is sent as written: values and secrets in it are not escaped.
    #[serde(default)]
    pub body: Option<TextWithSecrets>,
    /// For HTTPS: a PEM file on the host with the CA certificates to trust, as for `wait.http`. Default: the system
    /// trust store.
    #[serde(default)]
    pub ca_file: Option<String>,
    /// A CEL expression that must be true. It can use `status`, `body` (the first MiB, as text) and `json` (null if the
    /// body is not JSON). Unless it uses `status`, the status must also be 2xx.
    #[serde(default)]
    pub expect: Option<String>,
    /// A GET request that shows whether the change is already in place. It is the only request that a dry run sends.
    #[serde(default)]
    pub unless: Option<HttpStateCheck>,
    /// Set to true if the request may be sent again after a crash, even without `unless`.
    #[serde(default)]
    pub repeatable: bool,
}

spec! {
    HttpRequestParams = "http.request", Mutating, level: 7, timeout: 60, [],
        executes: &["method", "url", "body"],
        repeatable_with: Some(&["repeatable", "unless"]),
        expect: Some(RESPONSE_VARIABLES);
    policy: |p, needs| {
        needs.declared.push(PolicyRequirement::Url(p.url.clone()));
        needs.declared.extend(p.unless.iter().map(|unless| PolicyRequirement::Url(unless.url.clone())));
        p.headers.values().chain(&p.body).for_each(|text| needs.text(text));
        p.ca_file.iter().for_each(|path| needs.path(path));
    };
    check: |p, _| p.find_invalid_params();
}

/// A GET request that observes the state. It carries the step's `headers` if it has the same scheme, host and port as
/// the step's `url`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HttpStateCheck {
    /// An `http://` or `https://` URL.
    pub url: String,
    /// A CEL expression over `status`, `body` and `json` that is true if the change is in place. Default: any 2xx
    /// status.
    #[serde(default)]
    pub expect: Option<String>,
}

impl HttpRequestParams {
    /// Finds a parameter that is invalid on every host.
    pub fn find_invalid_params(&self) -> Option<InvalidActionParams> {
        let url = match parse_request_url(&self.url) {
            Ok(url) => url,
            Err(invalid) => return Some(invalid),
        };
        let mut uses_tls = url.tls;
        if let Some(unless) = &self.unless {
            match parse_request_url(&unless.url) {
                Ok(url) => uses_tls |= url.tls,
                Err(invalid) => return Some(invalid),
            }
        }
        if self.ca_file.is_some() && !uses_tls {
            let message = format!("the URL {:?} does not use TLS, so ca_file has no effect", self.url);
            return Some((message, "use https://, or remove ca_file"));
        }
        check_headers(&self.headers)
            .or_else(|| check_secret_transport(&url, true, self.headers.values().chain(&self.body)))
            .or_else(|| check_path("ca_file", self.ca_file.as_deref()?))
            .or_else(|| invalid_expression("unless.expect", self.unless.as_ref()?.expect.as_deref()?))
    }
}

/// Parses a URL that is subject to the policy's `urls` list.
pub(super) fn parse_request_url(url: &str) -> Result<ParsedHttpUrl, InvalidActionParams> {
    ParsedHttpUrl::parse_strict(url).map_err(|fault| {
        (fault.message.trim_end_matches('.').to_owned(), "write http://host:port/path or https://host:port/path")
    })
}

pub(crate) fn check_headers(headers: &HttpHeaders) -> Option<InvalidActionParams> {
    let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    let mut seen = BTreeSet::new();
    headers.iter().find_map(|(name, value)| {
        let lower_case = name.to_ascii_lowercase();
        let (problem, remedy) = if name.is_empty() || !name.bytes().all(is_token) {
            ("has an invalid name", "use letters, digits and \"-\", without a colon")
        } else if RESERVED_HEADERS.contains(&lower_case.as_str()) {
            ("is set automatically", "remove it")
        } else if !seen.insert(lower_case) {
            ("is given twice", "keep one, because header names ignore case")
        } else if value.to_string().contains(|character: char| character.is_control() && character != '\t') {
            ("contains a line break or another control character", "write the value on one line")
        } else {
            return None;
        };
        Some((format!("the header {name:?} {problem}"), remedy))
    })
}

/// Refuses to send a secret to another host unless TLS authenticates that host.
pub(super) fn check_secret_transport<'a>(
    url: &ParsedHttpUrl,
    verifies_certificate: bool,
    mut texts: impl Iterator<Item = &'a TextWithSecrets>,
) -> Option<InvalidActionParams> {
    let is_protected = (url.tls && verifies_certificate) || url.is_loopback();
    (!is_protected && texts.any(|text| text.plain().is_none())).then(|| {
        let transport = if url.tls { "with verify: false" } else { "over plain HTTP" };
        (
            format!("cannot send a secret to {} {transport}", url.host),
            "use https:// with a verified certificate, or run the step on that host and connect to 127.0.0.1",
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::action::Action;

    fn find_problem(action: &str, mut params: Value) -> Option<String> {
        if action == "http.request" {
            params["method"] = json!("POST");
        }
        Action::parse(action, &params).expect("parameters").find_invalid_params().map(|(message, _)| message)
    }

    #[test]
    fn secrets_need_verified_tls_or_loopback() {
        let secret = json!({ "pieces": [{ "text": "Bearer " }, { "secret": "api" }] });
        for (url, is_allowed) in [
            ("https://lb.example/", true),
            ("http://127.0.0.1:8080/", true),
            ("http://[::1]/", true),
            ("http://LocalHost/", true),
            ("http://lb.example/", false),
            ("http://localhost.example/", false),
            ("http://127.0.0.1.example/", false),
        ] {
            for (action, params) in [
                ("http.request", json!({ "url": url, "body": secret })),
                ("http.request", json!({ "url": url, "headers": { "Authorization": secret } })),
                ("wait.http", json!({ "url": url, "headers": { "Authorization": secret } })),
            ] {
                assert_eq!(find_problem(action, params).is_none(), is_allowed, "{action} {url}");
            }
        }
        let unverified = json!({ "url": "https://lb.example/", "verify": false, "headers": { "Key": secret } });
        assert_eq!(
            find_problem("wait.http", unverified).as_deref(),
            Some("cannot send a secret to lb.example with verify: false")
        );
    }

    #[test]
    fn invalid_request_parameters_are_rejected() {
        for (mut params, expected) in [
            (json!({ "headers": { "Host": "other" } }), "is set automatically"),
            (json!({ "headers": { "Key:": "1" } }), "has an invalid name"),
            (json!({ "headers": { "Key": "1", "key": "2" } }), "is given twice"),
            (json!({ "headers": { "Key": "1\r\nOther: 2" } }), "contains a line break"),
            (json!({ "ca_file": "/ca.pem" }), "does not use TLS"),
            (json!({ "expect": "status =" }), "expect: "),
            (json!({ "unless": { "url": "lb.example/" } }), "does not begin with http://"),
            (json!({ "unless": { "url": "http://lb.example/", "expect": "status =" } }), "unless.expect: "),
        ] {
            params["url"] = json!("http://lb.example/");
            let problem = find_problem("http.request", params).unwrap_or_default();
            assert!(problem.contains(expected), "{expected}: {problem}");
        }
    }

    #[test]
    fn unset_wait_http_parameters_are_not_serialized() {
        let action = Action::parse("wait.http", &json!({ "url": "http://h/" })).expect("parameters");
        let released = json!({ "url": "http://h/", "status": 200, "body_contains": null, "every": "500ms" });
        let Action::WaitHttp(params) = action else { panic!("{action:?}") };
        assert_eq!(json!(params), released);
    }
}
