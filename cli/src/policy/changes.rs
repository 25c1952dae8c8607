//! Finds the work on the hosts that a changed group file requires, and that Baton does not do itself.

use std::{collections::BTreeSet, panic, thread};

use super::{PolicyDocument, collect_documents, permission::PolicyKey};
use crate::failure::CliError;

const LISTED_HOSTS_MAX: usize = 5;

/// Returns the warnings for replacing the `old` files of one group with the `new` ones.
pub fn describe_host_changes(old: &[(String, String)], new: &[(String, String)]) -> Result<Vec<String>, CliError> {
    let (old, new) = thread::scope(|scope| {
        let old = scope.spawn(|| collect_documents(old));
        let new = collect_documents(new);
        (old.join().unwrap_or_else(|payload| panic::resume_unwind(payload)), new)
    });
    let (old, new) = (old?, new?);
    let needs_more = |host: &&_| old.get(*host).is_none_or(|earlier| new[*host].needs_more_than(earlier));
    let hosts: Vec<_> = new.keys().filter(needs_more).collect();
    let policy_warning = (!hosts.is_empty()).then(|| {
        format!(
            "BTN-0027 the new definition needs further permissions on {}; runs, health probes and \
             fencing may fail there until you update the policies with \"baton policy\"",
            baton_encoding::join_truncated(hosts, LISTED_HOSTS_MAX)
        )
    });
    let kept = virtual_ips(new.values());
    let abandoned = virtual_ips(old.values()).into_iter().filter(|address| !kept.contains(address)).map(|address| {
        format!(
            "BTN-0028 the virtual IP {address} no longer follows the primary; move its clients, then delete \
             it on the primary's host with \"ip address del\""
        )
    });
    Ok(policy_warning.into_iter().chain(abandoned).collect())
}

fn virtual_ips<'a>(documents: impl Iterator<Item = &'a PolicyDocument>) -> BTreeSet<&'a str> {
    documents.flat_map(|document| document.literals(PolicyKey::VirtualIps)).collect()
}
