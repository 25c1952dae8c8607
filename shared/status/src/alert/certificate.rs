//! Alerts about certificates. Those issued on the same day expire together, so they share one alert.

use baton_model::time::{Moment, TimeSpan};

use super::{Alert, AlertSeverity, format_names};
use crate::view::{ClusterView, GroupView};

const DAY: TimeSpan = TimeSpan::from_secs(86_400);
/// Remaining validity below which the alert is a warning.
const WARNING_THRESHOLD: TimeSpan = TimeSpan(21 * DAY.0);
/// Remaining validity below which the alert is critical.
const CRITICAL_THRESHOLD: TimeSpan = TimeSpan(2 * DAY.0);

/// Certificates that expire soon, earliest first.
struct ExpiringCertificates<'a> {
    names: Vec<&'a str>,
    first: Moment,
    severity: AlertSeverity,
}

impl<'a> ExpiringCertificates<'a> {
    fn of(now: Moment, all: impl Iterator<Item = (&'a str, Option<Moment>)>) -> Option<Self> {
        let ends = all.filter_map(|(name, ends)| Some((ends?, name)));
        let mut soon: Vec<(Moment, &str)> = ends.filter(|(ends, _)| ends.since(now) < WARNING_THRESHOLD).collect();
        soon.sort_unstable();
        let (first, _) = *soon.first()?;
        let severity =
            if first.since(now) < CRITICAL_THRESHOLD { AlertSeverity::Critical } else { AlertSeverity::Warning };
        Some(Self { names: soon.into_iter().map(|(_, name)| name).collect(), first, severity })
    }

    /// Until its certificate expires, a host keeps requesting a new one. After that it needs `replacement`.
    fn remedy(&self, now: Moment, replacement: String) -> String {
        if self.first < now { replacement } else { "baton ca sign".to_owned() }
    }

    fn describe(&self) -> String {
        let (of, end) = match self.names.len() {
            1 => ("the certificate of", "expires at"),
            _ => ("the certificates of", "expire from"),
        };
        let on = if self.names.len() == 1 { "" } else { " onwards" };
        format!("{of} {} {end} {}{on}", format_names(&self.names), self.first.utc())
    }
}

/// Returns an alert for agent certificates that expire soon. An agent with an expired certificate cannot renew its
/// lease, so it stops its primary-only services.
pub(super) fn expiring_on_hosts(group: &GroupView) -> Option<Alert> {
    let hosts = super::host::expected_hosts(group).into_values();
    let expiring = ExpiringCertificates::of(group.now, hosts.map(|host| (host.name.as_str(), host.certificate_ends)))?;
    let message = if expiring.first < group.now {
        let host = expiring.names[0];
        format!("the certificate of {host} expired at {}: coordinators refuse its agent", expiring.first.utc())
    } else {
        format!("{}: coordinators will then reject these agents", expiring.describe())
    };
    let command = expiring.remedy(group.now, format!("baton ca agent {} --replace", expiring.names[0]));
    Some(Alert::for_group(group, "certificates", expiring.severity, message).with_command(command))
}

pub(super) fn expiring_on_coordinators(cluster: &ClusterView) -> Option<Alert> {
    let all = cluster.members.iter().map(|member| (member.name.as_str(), member.certificate_ends));
    let expiring = ExpiringCertificates::of(cluster.now, all)?;
    let replacement = format!("baton ca coordinator {} --address … --replace", expiring.names[0]);
    let message = format!("{}: agents, clients and peers will then reject these coordinators", expiring.describe());
    let alert = Alert::for_coordinators("certificates", expiring.severity, message);
    Some(alert.with_command(expiring.remedy(cluster.now, replacement)))
}

/// Takes each process's name and error, and quotes the first error.
fn describe_identity_errors<'a>(kind: &str, all: impl Iterator<Item = (&'a str, Option<&'a str>)>) -> Option<String> {
    let (names, errors): (Vec<&str>, Vec<&str>) = all.filter_map(|(name, error)| Some((name, error?))).unzip();
    let error = errors.first()?;
    Some(format!(
        "the {kind} on {} cannot load its identity files, and would fail after a restart: {error}",
        format_names(names)
    ))
}

pub(super) fn unusable_on_hosts(group: &GroupView) -> Option<Alert> {
    let hosts = super::host::expected_hosts(group).into_values();
    let message =
        describe_identity_errors("agent", hosts.map(|host| (host.name.as_str(), host.identity_error.as_deref())))?;
    Some(Alert::for_group(group, "identity", AlertSeverity::Warning, message))
}

pub(super) fn unusable_on_coordinators(cluster: &ClusterView) -> Option<Alert> {
    let all = cluster.members.iter().map(|member| (member.name.as_str(), member.identity_error.as_deref()));
    Some(Alert::for_coordinators("identity", AlertSeverity::Warning, describe_identity_errors("coordinator", all)?))
}

/// Returns an alert if coordinators do not trust each other's certificates. Existing connections keep working, so the
/// problem would otherwise go unnoticed until the next restart.
pub(super) fn untrusted(cluster: &ClusterView) -> Option<Alert> {
    let untrusted = cluster.members.iter().filter(|member| !member.untrusted_by.is_empty());
    let pairs: Vec<String> = untrusted
        .map(|member| format!("{} is not trusted by {}", member.name, member.untrusted_by.join(", ")))
        .collect();
    let message = format!(
        "coordinators trust different CAs and cannot reconnect after a restart: {}; add both CA \
         certificates to every ca.pem",
        pairs.join("; ")
    );
    (!pairs.is_empty()).then(|| Alert::for_coordinators("authorities", AlertSeverity::Critical, message))
}
