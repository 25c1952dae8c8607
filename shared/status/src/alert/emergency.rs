//! Alerts about hosts under emergency control.

use baton_model::assignment::{ComponentHealth, EmergencyHost};

use super::{Alert, AlertSeverity};
use crate::view::GroupView;

pub(super) fn alerts(group: &GroupView) -> impl Iterator<Item = Alert> {
    let name = &group.name;
    let hosts = || group.members.iter().flat_map(|member| member.hosts.iter().map(move |host| (member, host)));
    let unreachable = move || hosts().filter(|(_, host)| host.reached_by.is_empty());
    let is_primary_serving = group.components.iter().any(|own| {
        own.exclusive && own.member.as_ref() == Some(&group.primary) && own.health == Some(ComponentHealth::Healthy)
    });

    group.emergency.iter().map(move |(host, EmergencyHost { member, control, has_served })| {
        let hand_back = format!("baton-agent hand-back {name}");
        let is_down = group.components.iter().any(|own| {
            own.host == *host
                && own.exclusive
                && matches!(own.health, Some(ComponentHealth::Stopped | ComponentHealth::Failed))
        });
        let (advice, command) = if *member == group.primary {
            (format!("run \"{hand_back}\" there"), None)
        } else if unreachable().any(|(_, own)| own.name == *host) {
            (
                "start its agent, or make sure that the host is off and declare it lost".to_owned(),
                Some(format!("baton lost {name} {member} --reason …")),
            )
        } else if is_primary_serving && is_down && !has_served {
            (format!("{} is serving, so run \"{hand_back} --stop\" on {host}", group.primary), None)
        } else {
            let is_fenced = group.lease.is_some() || group.replication.is_some();
            let lease =
                if is_fenced && unreachable().any(|(own, _)| own.primary) { " --override lease=…" } else { "" };
            let restart =
                is_down.then(|| format!(", run \"baton-agent take-control {name} --reason …\" on {host} to start it,"));
            let advice = format!(
                "make sure that {} is stopped{} and adopt {member}, or stop {member} with \"{hand_back} --stop\" there",
                group.primary,
                restart.unwrap_or_default()
            );
            (advice, Some(format!("baton adopt {name} --to {member}{lease} --reason …")))
        };

        let message =
            format!("{host} is under emergency control ({}), so no failover or repair starts; {advice}", control.cause);
        Alert::for_group(group, &format!("emergency/{host}"), AlertSeverity::Critical, message)
            .with_since(Some(control.since))
            .with_command(command)
    })
}
