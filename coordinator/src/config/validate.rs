//! Finds values in `coordinator.toml` that have the right type but are invalid.
//!
//! Some invalid values prevent the coordinator from starting. Others only prevent bootstrapping, because a new cluster
//! would keep the wrong member list permanently.

use std::net::{IpAddr, SocketAddr};

use baton_platform::{address::HostPort, tls::TlsMaterial};

use super::{CoordinatorConfig, CoordinatorMemberConfig};

/// An invalid value in the configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidSetting {
    /// The key path of the value.
    pub keys: Vec<String>,
    /// The error and its remedy.
    pub message: String,
}

impl InvalidSetting {
    fn new(keys: &[&str], message: String) -> Self {
        Self { keys: keys.iter().map(|key| (*key).to_owned()).collect(), message }
    }
}

impl CoordinatorConfig {
    /// Invalid values that prevent the coordinator from starting.
    pub fn errors(&self) -> Vec<InvalidSetting> {
        let mut problems = Vec::new();
        for (key, member) in &self.members {
            if key.parse::<u64>().is_err() {
                let message = format!("{key:?} is not a member number: use the member's id, as in [members.1]");
                problems.push(InvalidSetting::new(&["members", key], message));
            }
            if !self.is_own(member) {
                problems.extend(check_address(key, member));
            }
        }
        if let Some(http) = self.http.as_ref().filter(|http| listeners_conflict(http.listen, self.listen)) {
            let message = format!(
                "{} conflicts with the coordinator's own listen address: use another port for HTTP",
                http.listen
            );
            problems.push(InvalidSetting::new(&["http", "listen"], message));
        }
        if self.notices.proxy_login.is_some() && self.notices.proxy.is_none() {
            let message = "proxy_login has no effect without a proxy: add proxy = \"HOST:PORT\"".to_owned();
            problems.push(InvalidSetting::new(&["notices", "proxy_login"], message));
        }
        if let Some(name) = self.notices.ehlo_name.as_ref().filter(|name| !is_name_or_address(name)) {
            let message = format!("{name:?} is not a host name or an IP address: use a name such as c1.example.org");
            problems.push(InvalidSetting::new(&["notices", "ehlo_name"], message));
        }
        let raft = &self.raft;
        for (key, value, limit, bound) in [
            ("heartbeat_ms", raft.heartbeat_ms(), "election_min_ms", raft.election_min_ms),
            ("election_min_ms", raft.election_min_ms, "election_max_ms", raft.election_max_ms),
        ] {
            if value >= bound {
                let message = format!("{key} is {value}, and must be less than {limit} ({bound}): change one of them");
                problems.push(InvalidSetting::new(&["raft", key], message));
            }
        }
        problems
    }

    /// Invalid values that prevent bootstrapping a new cluster, but not starting a member of an existing one.
    pub fn bootstrap_problems(&self) -> Vec<InvalidSetting> {
        let mut problems = Vec::new();
        let mut seen: Vec<(&str, &CoordinatorMemberConfig)> = Vec::new();
        for (key, member) in &self.members {
            if self.is_own(member) {
                problems.extend(check_address(key, member));
            }
            if let Some(warning) = member.address.parse::<HostPort>().ok().and_then(|address| address.warning()) {
                problems.push(InvalidSetting::new(
                    &["members", key, "address"],
                    format!("{}: {warning}", member.address.trim()),
                ));
            }
            let address = |member: &CoordinatorMemberConfig| member.address.trim().to_lowercase();
            if let Some((other, _)) = seen.iter().find(|(_, other)| address(other) == address(member)) {
                let message = format!(
                    "members {other} and {key} have the same address, {}: correct one of them",
                    member.address.trim()
                );
                problems.push(InvalidSetting::new(&["members", key, "address"], message));
            }
            if let Some((other, _)) = seen.iter().find(|(_, other)| other.name == member.name) {
                let message =
                    format!("members {other} and {key} have the same name, {}: correct one of them", member.name);
                problems.push(InvalidSetting::new(&["members", key, "name"], message));
            }
            seen.push((key.as_str(), member));
        }
        problems
    }

    /// Reports this coordinator's advertised address if its certificate does not cover it. Peers would refuse to
    /// connect there.
    pub fn address_not_in_certificate(&self) -> Option<InvalidSetting> {
        let (key, own) = self.members.iter().find(|(key, _)| key.parse::<u64>() == Ok(self.id))?;
        let address = own.address.parse::<HostPort>().ok()?;
        let host = address.host();
        // An unreadable certificate is reported elsewhere.
        if TlsMaterial::is_valid_for_host(&self.identity, host).unwrap_or(true) {
            return None;
        }
        let message = format!(
            "the certificate in {} is not valid for {host}, so peers cannot connect to this coordinator at \
             that address: correct the address, or reissue the certificate with --address {host} in \
             addition to its other addresses",
            self.identity.display()
        );
        Some(InvalidSetting::new(&["members", key, "address"], message))
    }

    /// Whether `member` is the local coordinator. The local coordinator never connects to its own address; only its
    /// peers do.
    fn is_own(&self, member: &CoordinatorMemberConfig) -> bool {
        let own = self.members.iter().find(|(key, _)| key.parse::<u64>() == Ok(self.id));
        own.is_some_and(|(_, own)| own.name == member.name)
    }
}

/// Whether two listeners on these addresses would conflict.
fn listeners_conflict(address: SocketAddr, other: SocketAddr) -> bool {
    let (one, two) = (address.ip(), other.ip());
    let is_everywhere = one.is_ipv4() == two.is_ipv4() && (one.is_unspecified() || two.is_unspecified());
    address.port() != 0 && address.port() == other.port() && (one == two || is_everywhere)
}

fn is_name_or_address(host: &str) -> bool {
    let is_label =
        |label: &str| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    host.split('.').all(is_label) || host.parse::<IpAddr>().is_ok()
}

fn check_address(key: &str, member: &CoordinatorMemberConfig) -> Option<InvalidSetting> {
    let error = member.address.parse::<HostPort>().err()?;
    Some(InvalidSetting::new(&["members", key, "address"], error.to_string()))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use baton_platform::config::ConfigSource;

    use super::*;

    const GOOD: &str = "id = 1\nlisten = \"127.0.0.1:7400\"\nidentity = \"i\"\ndata = \"d\"\n\
                        members.1 = { name = \"c1\", address = \"c1:7400\" }\n\
                        members.2 = { name = \"c2\", address = \"c2:7400\" }\n\
                        members.3 = { name = \"c3\", address = \"c3:7400\" }\n";

    /// The locations and messages of all startup errors, and of all bootstrap problems.
    fn validate(text: &str) -> [String; 2] {
        let source = ConfigSource::new(Path::new("c"), text);
        let config: CoordinatorConfig = source.parse().unwrap_or_else(|error| panic!("{error}"));
        let format_problem =
            |setting: &InvalidSetting| format!("{} {}\n", source.location(&setting.keys), setting.message);
        [config.errors(), config.bootstrap_problems()].map(|settings| settings.iter().map(format_problem).collect())
    }

    #[test]
    fn invalid_settings_that_matter_only_for_bootstrap_do_not_block_startup() {
        assert_eq!(validate(GOOD), ["", ""]);
        let address = |old: &str, new: &str| GOOD.replace(&format!("\"{old}:7400\""), &format!("\"{new}\""));
        for (text, fault, warning) in [
            (address("c2", "127.0.94.2:740000"), "c:6:38 invalid address `127.0.94.2:740000`: the port", ""),
            (address("c2", "c2"), "c:6:38 invalid address `c2`: it has no port", ""),
            (address("c2", "https://c2:7400"), "c:6:38 invalid address `https://c2:7400`: it is a URL", ""),
            (address("c2", "“c2:7400”"), "c:6:38 invalid address `“c2:7400”`: ", ""),
            (address("c2", " c2:7400 "), "", ""),
            (address("c2", "10.0.0.256:7400"), "", "c:6:38 10.0.0.256:7400: an IPv4 address has four numbers"),
            // An invalid address for the local coordinator only prevents bootstrapping, because its peers in an
            // existing cluster may know the right address.
            (address("c1", "c1"), "", "c:5:38 invalid address `c1`: it has no port"),
            (address("c3", "C2:7400 "), "", "c:7:38 members 2 and 3 have the same address, C2:7400: correct"),
            (GOOD.replace("\"c3\"", "\"c2\""), "", "c:7:22 members 2 and 3 have the same name, c2: correct"),
            (GOOD.replace("members.3", "members.three"), "c:7:17 \"three\" is not a member number", ""),
            (
                format!("{GOOD}[raft]\nelection_min_ms = 600\n"),
                "c:9:19 election_min_ms is 600, and must be less than",
                "",
            ),
            (format!("{GOOD}[raft]\nheartbeat_ms = 1000\n"), "c:9:16 heartbeat_ms is 1000, and must be less than", ""),
            (
                format!("{GOOD}[http]\nlisten = \"0.0.0.0:7400\"\n"),
                "c:9:10 0.0.0.0:7400 conflicts with the coordinator's own listen address",
                "",
            ),
            (format!("{GOOD}[notices]\nehlo_name = \"c1 x\"\n"), "c:9:13 \"c1 x\" is not a host name", ""),
            (
                format!("{GOOD}[notices]\nproxy_login = {{ user = 'u', password_secret = 'p' }}\n"),
                "c:9:15 proxy_login has no effect without a proxy",
                "",
            ),
            (format!("{GOOD}[http]\nlisten = \"127.0.0.2:7400\"\n"), "", ""),
            (format!("{GOOD}[http]\nlisten = \"[::]:7400\"\n"), "", ""),
        ] {
            let [faults, warnings] = validate(&text);
            assert!(faults.starts_with(fault) && faults.is_empty() == fault.is_empty(), "{text}\n{faults}");
            assert!(warnings.starts_with(warning) && warnings.is_empty() == warning.is_empty(), "{text}\n{warnings}");
        }
    }
}
