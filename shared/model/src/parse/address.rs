//! Warns about a host address that is neither a host name nor an IP address: a typo that would otherwise surface only
//! during a failover.
//!
//! This is not an error, because Baton passes the text to runbooks, which may interpret it in their own way.

use std::{collections::BTreeMap, net::IpAddr};

use super::DiagnosticSink;
use crate::yaml::YamlNode;

pub(super) fn check(host: &str, node: &YamlNode, faults: &mut DiagnosticSink<'_>) {
    let Some(scalar) = node.scalar().filter(|scalar| scalar.value.is_string()) else { return };
    // An address with an invisible or lookalike character at either end has already been reported, so do not warn about
    // it again.
    if scalar.plain && baton_encoding::find_stray_character(&scalar.raw).is_some() {
        return;
    }
    if let Some((reason, remedy)) = address_problem(&scalar.raw) {
        let message = format!("the address of host {host:?} is {:?}: {reason}", scalar.raw);
        faults.warn(node.at, btn::INVALID_ADDRESS, message, remedy);
    }
}

/// Warns about two hosts with the same address: a typo, or one machine under two names. `seen` maps the earlier hosts'
/// addresses to their names.
pub(super) fn check_duplicate<'a>(
    host: &'a str,
    node: &YamlNode,
    seen: &mut BTreeMap<String, &'a str>,
    faults: &mut DiagnosticSink<'_>,
) {
    let Some(address) = node.text().map(str::to_lowercase) else { return };
    // Allow duplicate loopback addresses, because they are normal when a configuration is tested on one machine.
    if address == "localhost" || address.parse::<IpAddr>().is_ok_and(|address| address.is_loopback()) {
        return;
    }
    if let Some(other) = seen.get(&address) {
        let message = format!("hosts {other:?} and {host:?} have the same address, {address}");
        let remedy = "correct one address, or define the machine as a single host".to_owned();
        faults.warn(node.at, btn::INVALID_ADDRESS, message, remedy);
    } else {
        seen.insert(address, host);
    }
}

/// Why the address is invalid, and a remedy.
fn address_problem(address: &str) -> Option<(&'static str, String)> {
    let bare = address.strip_prefix('[').and_then(|inner| inner.strip_suffix(']')).unwrap_or(address);
    let bare = bare.split_once('%').map_or(bare, |(bare, _)| bare);
    if bare.parse::<IpAddr>().is_ok() {
        return None;
    }
    let generic_remedy = "use only a host name or an IP address, such as db1.example.org or 10.0.0.1";
    if let Some(invalid) = address.chars().find(|c| c.is_whitespace() || baton_encoding::name_of(*c).is_some()) {
        return Some(("it contains whitespace or a quote", format!("remove {invalid:?}")));
    }
    if address.contains('/') {
        return Some(("it looks like a URL or a path", generic_remedy.to_owned()));
    }
    if let Some((host, port)) = address.rsplit_once(':')
        && !host.contains(':')
        && port.parse::<u16>().is_ok()
    {
        return Some(("it includes a port", format!("use {host}, and set the port where it is needed")));
    }
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    if address.rsplit('.').next().is_some_and(is_number) {
        return Some((
            "an IPv4 address has four numbers from 0 to 255, without leading zeros",
            generic_remedy.to_owned(),
        ));
    }
    let is_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let is_valid = !address.is_empty() && address.chars().all(is_name);
    (!is_valid).then(|| ("it is not a valid host name", generic_remedy.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_host_addresses_produce_warnings() {
        for valid in ["10.0.0.1", "::1", "[::1]", "fe80::1%eth0", "h1", "db_1.example.org", "db1.example.org.", "1a.b2"]
        {
            assert_eq!(address_problem(valid), None, "{valid}");
        }
        for (invalid, reason) in [
            ("127.0.0.1 ", "whitespace"),
            ("10.0.0.1\u{a0}", "whitespace"),
            ("“h1”", "a quote"),
            ("https://h1/", "a URL"),
            ("127.0.0.1:22", "a port"),
            ("h1:5432", "a port"),
            ("127.0.0.222.1", "four numbers"),
            ("127.000.000.001", "leading zeros"),
            ("10.0.0.256", "four numbers"),
            ("größe.example.org", "not a valid host name"),
            ("", "not a valid host name"),
        ] {
            let problem = address_problem(invalid).unwrap_or_else(|| panic!("{invalid} was accepted"));
            assert!(problem.0.contains(reason) && !problem.1.is_empty(), "{invalid}: {problem:?}");
        }
    }
}
