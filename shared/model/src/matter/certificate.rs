//! Certificates that end soon, after which nobody accepts them. Those that were made on one day end on one day, so
//! they are reported together.

use super::{Grade, Matter, named};
use crate::{
    time::{Moment, Span},
    view::{ClusterView, GroupView},
};

const DAY: Span = Span::from_secs(86_400);
/// From then on it is a warning.
const SOON: Span = Span(21 * DAY.0);
/// From then on it is critical.
const NOW: Span = Span(2 * DAY.0);

/// Certificates that end soon, the first one first.
struct Ending<'a> {
    names: Vec<&'a str>,
    first: Moment,
    grade: Grade,
}

impl<'a> Ending<'a> {
    fn of(now: Moment, all: impl Iterator<Item = (&'a str, Option<Moment>)>) -> Option<Self> {
        let ends = all.filter_map(|(name, ends)| Some((ends?, name)));
        let mut soon: Vec<(Moment, &str)> = ends.filter(|(ends, _)| ends.since(now) < SOON).collect();
        soon.sort_unstable();
        let (first, _) = *soon.first()?;
        let grade = if first.since(now) < NOW { Grade::Critical } else { Grade::Warning };
        Some(Self { names: soon.into_iter().map(|(_, name)| name).collect(), first, grade })
    }

    fn told(&self) -> String {
        let (of, end) = match self.names.len() {
            1 => ("the certificate of", "ends at"),
            _ => ("the certificates of", "end from"),
        };
        let on = if self.names.len() == 1 { "" } else { " on" };
        format!("{of} {} {end} {}{on}", named(self.names.clone()), self.first.utc())
    }
}

/// An agent whose certificate has ended gets no lease, and stops its exclusive components.
pub(super) fn of_hosts(group: &GroupView) -> Option<Matter> {
    let hosts = super::host::wanted(group).into_values();
    let ending = Ending::of(group.now, hosts.map(|host| (host.name.as_str(), host.certificate_ends)))?;
    let says = if ending.first < group.now {
        let host = ending.names[0];
        format!("the certificate of {host} expired at {}: coordinators refuse its agent", ending.first.utc())
    } else {
        format!("{}: then no coordinator believes these agents", ending.told())
    };
    let command = format!("baton ca agent {} --replace", ending.names[0]);
    Some(Matter::of(group, "certificates", ending.grade, says).typed(command))
}

pub(super) fn of_coordinators(cluster: &ClusterView) -> Option<Matter> {
    let all = cluster.members.iter().map(|member| (member.name.as_str(), member.certificate_ends));
    let ending = Ending::of(cluster.now, all)?;
    Some(Matter {
        key: "coordinators/certificates".to_owned(),
        grade: ending.grade,
        group: None,
        since: None,
        says: format!("{}: then nobody believes these coordinators", ending.told()),
        command: Some(format!("baton ca coordinator {} --address … --replace", ending.names[0])),
    })
}

/// Coordinators that would refuse each other. Their open connections hide this until the next restart.
pub(super) fn untrusted(cluster: &ClusterView) -> Option<Matter> {
    let untrusted = cluster.members.iter().filter(|member| !member.untrusted_by.is_empty());
    let pairs: Vec<String> = untrusted
        .map(|member| format!("{} is not trusted by {}", member.name, member.untrusted_by.join(", ")))
        .collect();
    (!pairs.is_empty()).then(|| Matter {
        key: "coordinators/authorities".to_owned(),
        grade: Grade::Critical,
        group: None,
        since: None,
        says: format!(
            "coordinators trust different certificate authorities, and cannot reconnect after a restart: {}; put \
             both authorities into every ca.pem",
            pairs.join("; ")
        ),
        command: None,
    })
}
