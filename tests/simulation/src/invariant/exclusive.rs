//! In a group with a lease, an exclusive service never runs on the hosts of two members at once. Hosts in [`InvariantExemptions`] are
//! exempt, because no guarantee applies to them.

use super::{InvariantViolation, leave::InvariantExemptions};
use crate::{ground::SimulatedHosts, product::EXCLUSIVE};

pub fn check(simulated_hosts: &SimulatedHosts, exemptions: &InvariantExemptions) -> Option<InvariantViolation> {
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
