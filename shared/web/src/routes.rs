//! Maps a request's method and path to a status code and a small body. Does no HTTP I/O.
//!
//! Paths are only compared, never decoded or used as file names, so path traversal is impossible.

use http::{Method, StatusCode};
use serde_json::{Value, json};

use crate::{HostRoleProvider, HostRoleStatus};

/// Maximum length of a DNS name.
const NAME_MAX: usize = 253;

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
}

pub(crate) async fn handle_request(roles: &dyn HostRoleProvider, method: &Method, path: &str) -> HttpResponse {
    let Some(route) = parse_route(method, path) else {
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
            let read_only_reason = match role {
                HealthCheckRole::Writable if role_status.primary => roles.check_writable(group).await.err(),
                _ => None,
            };
            role_response(role, role_status, read_only_reason)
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

/// Whether `name` is a valid group or host name.
fn is_valid_name(name: &str) -> bool {
    (1..=NAME_MAX).contains(&name.len())
        && !name.starts_with('.')
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
}

/// Builds the HTTP response to a role check. `read_only_reason` is set if the primary does not accept writes.
fn role_response(
    role: HealthCheckRole,
    mut role_status: HostRoleStatus,
    read_only_reason: Option<String>,
) -> HttpResponse {
    let has_role = !role_status.in_doubt
        && match role {
            HealthCheckRole::Primary | HealthCheckRole::Writable => role_status.primary && read_only_reason.is_none(),
            HealthCheckRole::Standby => !role_status.primary && role_status.member.is_some(),
        };
    role_status.why_not = match (has_role, role, role_status.primary) {
        (true, _, _) => None,
        (false, _, _) if role_status.in_doubt => role_status.why_not,
        (false, HealthCheckRole::Standby, true) => Some("the host is primary".to_owned()),
        (false, HealthCheckRole::Standby, false) => {
            Some("the host does not belong to a member of the group".to_owned())
        }
        (false, HealthCheckRole::Primary | HealthCheckRole::Writable, _) => {
            read_only_reason.or(role_status.why_not).or_else(|| Some("the host is not primary".to_owned()))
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
