//! Maps a request's method and path to a status code and a small body. Does no HTTP I/O.
//!
//! Paths are only compared, never decoded or used as file names, so path traversal is impossible.

use std::time::Duration;

use http::{Method, StatusCode, Uri};
use serde_json::{Value, json};

use crate::{HostRoleProvider, HostRoleStatus};

/// Maximum length of a DNS name.
const NAME_MAX: usize = 253;
const DEFAULT_MAX_LAG: Duration = Duration::from_secs(30);

#[derive(Debug, PartialEq)]
pub(crate) struct HttpResponse {
    pub status: StatusCode,
    pub body: ResponseBody,
}

#[derive(Debug, PartialEq)]
pub(crate) enum ResponseBody {
    Document(Value),
    Metrics(String),
}

#[derive(Debug, PartialEq, Eq)]
enum HttpRoute<'a> {
    Health,
    Metrics,
    Role { role: HealthCheckRole, group: &'a str, host: Option<&'a str> },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HealthCheckRole {
    Primary,
    /// The host is primary, and its database server already accepts writes.
    Writable,
    Standby,
    /// The host is a standby, and its database server replicates within a given lag.
    Readable,
}

pub(crate) async fn handle_request(roles: &dyn HostRoleProvider, method: &Method, uri: &Uri) -> HttpResponse {
    let Some(route) = parse_route(method, uri.path()) else {
        return error_response(StatusCode::NOT_FOUND, "no such HTTP endpoint");
    };
    if ![Method::GET, Method::HEAD, Method::OPTIONS].contains(method) {
        return error_response(StatusCode::METHOD_NOT_ALLOWED, "only the GET, HEAD and OPTIONS methods are allowed");
    }
    match route {
        HttpRoute::Health => match roles.healthy().await {
            Ok(()) => json_response(StatusCode::OK, json!({ "healthy": true })),
            Err(reason) => {
                json_response(StatusCode::SERVICE_UNAVAILABLE, json!({ "healthy": false, "why_not": reason }))
            }
        },
        HttpRoute::Metrics => match roles.metrics().await {
            Some(page) => HttpResponse { status: StatusCode::OK, body: ResponseBody::Metrics(page) },
            None => error_response(StatusCode::NOT_FOUND, "metrics are disabled: set metrics = true in [http]"),
        },
        HttpRoute::Role { role, group, host } => {
            let Some(role_status) = roles.role_status(group, host).await else {
                return error_response(StatusCode::NOT_FOUND, "unknown group, or unknown host in this group");
            };
            let obstacle = match role {
                HealthCheckRole::Writable if role_status.primary => roles.check_writable(group).await.err(),
                HealthCheckRole::Readable => match parse_max_lag(uri.query()) {
                    Err(reason) => return error_response(StatusCode::BAD_REQUEST, reason),
                    Ok(_) if role_status.primary => None,
                    Ok(max_lag) => roles.check_readable(group, max_lag).await.err(),
                },
                _ => None,
            };
            role_response(role, role_status, obstacle)
        }
    }
}

fn parse_route<'a>(method: &Method, path: &'a str) -> Option<HttpRoute<'a>> {
    // `OPTIONS /` is HAProxy's default health check when no URI is configured. The response shows process health, not
    // the host's role.
    if path == "/" && *method == Method::OPTIONS {
        return Some(HttpRoute::Health);
    }
    let path = path.strip_suffix('/').unwrap_or(path);
    let mut parts = path.strip_prefix('/')?.split('/');
    let route = match parts.next()? {
        "health" => HttpRoute::Health,
        "metrics" => HttpRoute::Metrics,
        "groups" => {
            let group = parts.next().filter(|group| is_valid_name(group))?;
            let role = match parts.next()? {
                "primary" => HealthCheckRole::Primary,
                "writable" => HealthCheckRole::Writable,
                "readable" => HealthCheckRole::Readable,
                "standby" => HealthCheckRole::Standby,
                _ => return None,
            };
            let host = match parts.next() {
                None => None,
                Some(host) if is_valid_name(host) => Some(host),
                Some(_) => return None,
            };
            HttpRoute::Role { role, group, host }
        }
        _ => return None,
    };
    parts.next().is_none().then_some(route)
}

fn parse_max_lag(query: Option<&str>) -> Result<Duration, &'static str> {
    let Some(query) = query.filter(|query| !query.is_empty()) else { return Ok(DEFAULT_MAX_LAG) };
    let parse = |(unit, milliseconds): (&str, u64)| {
        let number: u32 = query.strip_prefix("max_lag=")?.strip_suffix(unit)?.parse().ok()?;
        Some(Duration::from_millis(u64::from(number) * milliseconds))
    };
    let max_lag = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)].into_iter().find_map(parse);
    max_lag.ok_or("the only parameter is max_lag, a whole number of ms, s, m or h, as in max_lag=5s")
}

/// Whether `name` is a valid group or host name.
fn is_valid_name(name: &str) -> bool {
    (1..=NAME_MAX).contains(&name.len())
        && !name.starts_with('.')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
}

/// Builds the HTTP response to a role check. `obstacle` says why the database server cannot serve in the role.
fn role_response(role: HealthCheckRole, mut role_status: HostRoleStatus, obstacle: Option<String>) -> HttpResponse {
    let has_role = !role_status.in_doubt
        && match role {
            HealthCheckRole::Primary | HealthCheckRole::Writable => role_status.primary && obstacle.is_none(),
            HealthCheckRole::Standby | HealthCheckRole::Readable => {
                !role_status.primary && role_status.member.is_some() && obstacle.is_none()
            }
        };
    role_status.why_not = match (has_role, role, role_status.primary) {
        (true, _, _) => None,
        (false, _, _) if role_status.in_doubt => role_status.why_not,
        (false, HealthCheckRole::Standby | HealthCheckRole::Readable, true) => Some("the host is primary".to_owned()),
        (false, HealthCheckRole::Standby | HealthCheckRole::Readable, false) => {
            obstacle.or_else(|| Some("the host does not belong to a member of the group".to_owned()))
        }
        (false, HealthCheckRole::Primary | HealthCheckRole::Writable, _) => {
            obstacle.or(role_status.why_not).or_else(|| Some("the host is not primary".to_owned()))
        }
    };
    let status = if has_role { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    json_response(status, serde_json::to_value(role_status).expect("strings and numbers become JSON"))
}

fn json_response(status: StatusCode, document: Value) -> HttpResponse {
    HttpResponse { status, body: ResponseBody::Document(document) }
}

pub(crate) fn error_response(status: StatusCode, reason: &str) -> HttpResponse {
    json_response(status, json!({ "error": reason }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn max_lag_needs_a_unit_and_the_right_name() {
        assert_eq!(parse_max_lag(Some("max_lag=500ms")), Ok(Duration::from_millis(500)));
        assert_eq!(parse_max_lag(Some("max_lag=2m")), Ok(Duration::from_secs(120)));
        assert_eq!(parse_max_lag(None), Ok(DEFAULT_MAX_LAG));
        for query in ["max_lag=5", "maxlag=5s", "max_lag=-1s", "max_lag=5s&lag=1s"] {
            assert!(parse_max_lag(Some(query)).is_err(), "{query}");
        }
    }

    fn get_route(path: &str) -> Option<HttpRoute<'_>> {
        parse_route(&Method::GET, path)
    }

    #[test]
    fn request_paths_are_matched_without_percent_decoding() {
        let role = |role, group, host| Some(HttpRoute::Role { role, group, host });
        for path in ["/health", "/health/"] {
            assert_eq!(get_route(path), Some(HttpRoute::Health));
        }
        for path in ["/metrics", "/metrics/"] {
            assert_eq!(get_route(path), Some(HttpRoute::Metrics));
        }
        for path in ["/groups/dm/primary", "/groups/dm/primary/"] {
            assert_eq!(get_route(path), role(HealthCheckRole::Primary, "dm", None));
        }
        assert_eq!(get_route("/groups/dm/writable/h1"), role(HealthCheckRole::Writable, "dm", Some("h1")));
        assert_eq!(
            get_route("/groups/dm-1/standby/db1.example.org"),
            role(HealthCheckRole::Standby, "dm-1", Some("db1.example.org"))
        );
        let invalid_paths = [
            "",
            "/",
            "*",
            "health",
            "/health//",
            "/health/x",
            "/metrics/x",
            "/groups",
            "/groups/",
            "/groups/dm",
            "/groups/dm/",
            "/groups//primary",
            "/groups/dm/primary//",
            "/groups/dm/primary/h/x",
            "/groups/dm/master",
            "/groups/../primary",
            "/groups/%2e%2e/primary",
            "/groups/dm/primary/..",
            "/groups/d%6d/primary",
            "/Health",
            "//health",
        ];
        for path in invalid_paths {
            assert_eq!(get_route(path), None, "{path}");
        }
        assert_eq!(get_route(&format!("/groups/{}/primary", "x".repeat(NAME_MAX + 1))), None);
    }
}
