//! Invariant: in a group with a lease, a primary-only service never runs on the hosts of two members at once. A host
//! that lacks a safeguard, such as a watchdog, is temporarily exempt, because Baton makes no guarantee for it.

use super::{InvariantViolation, leave::HostsExemptFromSafetyChecks};
use crate::{product::EXCLUSIVE, simulated_hosts::SimulatedHosts};

pub fn check(simulated_hosts: &SimulatedHosts, exemptions: &HostsExemptFromSafetyChecks) -> Option<InvariantViolation> {
    let serves = |host: &str, service: &str| simulated_hosts.runs(host, service) && !exemptions.is_exempt(host);
    for (group, service, members) in EXCLUSIVE {
        let serving = members.iter().filter(|hosts| hosts.iter().any(|host| serves(host, service))).count();
        if serving > 1 {
            let on: Vec<&str> =
                members.iter().flat_map(|hosts| hosts.iter()).filter(|host| serves(host, service)).copied().collect();
            return Some(InvariantViolation::new(
                "exclusive",
                format!("{service} of {group} runs on {} at once", on.join(" and ")),
            ));
        }
    }
    None
}
