//! An action that changes DNS records.
//!
//! To keep a name pointing at the primary, use the add-on [`dns@1`](../../how-to/route-clients.md), which runs this
//! action after every promotion.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{requirements::PolicyRequirement, spec::spec, validate::InvalidActionParams};
use crate::{text::TextWithSecrets, time::TimeSpan};

/// The largest TTL that RFC 2181 allows.
const TTL_MAX: TimeSpan = TimeSpan::from_secs(i32::MAX as u64);
const USE_DNS_NAME: &str = "write a name such as db.example.com, with ASCII letters, digits, '-' and '_'";

/// Sets the DNS records of one name and type with a dynamic update (RFC 2136).
///
/// - Observed by: a query to the same server.
/// - Policy: the name, under `dns_names`.
/// - Registers: `previous` (a list of the previous values) and `previous_ttl`.
///
/// The agent connects over TCP, and requests and responses are signed with TSIG. The server applies the update only if
/// the records have not changed since the agent read them.
///
/// A dry run shows the old TTL, which is how long clients may keep using the old value. It verifies the key, but cannot
/// verify that the key is allowed to update the name.
///
/// To undo the step, set the previous values:
///
/// ```yaml
/// defaults:
///   dns.record:
///     server: 10.0.0.53
///     zone: example.com
///     name: shop.example.com
///     expected_values: [10.0.0.21, 10.0.0.99]
///     key: { name: baton, secret: "${secret('dns_key')}" }
/// steps:
///   - name: Send visitors to the maintenance page
///     on: old.app
///     dns.record: { values: [10.0.0.99] }
///     register: shop
///     undo: { dns.record: { values: "${shop.previous}" } }
/// ```
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DnsRecordParams {
    /// The address or host name of the zone's primary server.
    pub server: String,
    /// The server's TCP port.
    #[serde(default = "default_port")]
    pub port: u16,
    /// The zone to update, such as `example.com`.
    pub zone: String,
    /// The full name, including the zone.
    pub name: String,
    /// The record type.
    #[serde(default, rename = "type")]
    pub record_type: DnsRecordType,
    /// The addresses, or the target of a CNAME. An empty list removes the records.
    pub values: Vec<String>,
    /// The values that may be replaced. Any other existing value is assumed to belong to another owner, and the step
    /// fails.
    pub expected_values: Vec<String>,
    /// The TTL, in whole seconds. Default: unchanged, or 30s for a new name.
    #[serde(default)]
    pub ttl: Option<TimeSpan>,
    /// The key that signs the update.
    pub key: TsigKey,
}

spec! {
    DnsRecordParams = "dns.record", Mutating, level: 7, timeout: 60, [RoutesClients];
    policy: |p, needs| {
        needs.declared.push(PolicyRequirement::DnsName(normalize_dns_name(&p.name)));
        needs.text(&p.key.secret);
    };
    check: |p, _| p.find_invalid_params();
}

/// A TSIG key with the algorithm HMAC-SHA256, as `tsig-keygen` prints it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TsigKey {
    /// The key's name in the server's configuration.
    pub name: String,
    /// The key in Base64.
    pub secret: TextWithSecrets,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
pub enum DnsRecordType {
    #[default]
    A,
    Aaaa,
    Cname,
}

fn default_port() -> u16 {
    53
}

impl fmt::Display for DnsRecordType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::A => "A",
            Self::Aaaa => "AAAA",
            Self::Cname => "CNAME",
        })
    }
}

/// Returns a DNS name in lower case and without the final dot, so that equal names are equal strings.
pub fn normalize_dns_name(name: &str) -> String {
    name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase()
}

fn is_dns_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    let name = normalize_dns_name(name);
    name.len() <= 253 && name.split('.').all(is_label)
}

impl DnsRecordParams {
    /// Finds a parameter that is invalid on every host.
    pub fn find_invalid_params(&self) -> Option<InvalidActionParams> {
        let invalid = |message: String, remedy| Some((format!("dns.record: {message}"), remedy));
        if self.server.parse::<IpAddr>().is_err() && !is_dns_name(&self.server) {
            let message = format!("server {:?} is not an address or a host name", self.server);
            return invalid(message, "write only the host, and set \"port\" separately");
        }
        if self.port == 0 {
            return invalid("port 0 is not valid".to_owned(), "set the correct port, or remove \"port\"");
        }
        let names = [("zone", &self.zone), ("name", &self.name), ("key.name", &self.key.name)];
        if let Some((key, name)) = names.into_iter().find(|(_, name)| !is_dns_name(name)) {
            return invalid(format!("{key} {name:?} is not a valid DNS name"), USE_DNS_NAME);
        }
        let (name, zone) = (normalize_dns_name(&self.name), normalize_dns_name(&self.zone));
        if name != zone && !name.ends_with(&format!(".{zone}")) {
            let message = format!("name {:?} is not in the zone {:?}", self.name, self.zone);
            return invalid(message, "write the full name, including the zone");
        }
        let (is_valid, expected): (fn(&str) -> bool, _) = match self.record_type {
            DnsRecordType::A => (|value| value.parse::<Ipv4Addr>().is_ok(), "an IPv4 address"),
            DnsRecordType::Aaaa => (|value| value.parse::<Ipv6Addr>().is_ok(), "an IPv6 address"),
            DnsRecordType::Cname => (|value| is_dns_name(value) && value.parse::<IpAddr>().is_err(), "a host name"),
        };
        for (key, values) in [("values", &self.values), ("expected_values", &self.expected_values)] {
            if let Some(value) = values.iter().find(|value| !is_valid(value)) {
                let message = format!("{value:?} in {key} is not {expected}, which type {} needs", self.record_type);
                return invalid(message, "set type to A for IPv4 addresses, AAAA for IPv6, or CNAME for a host name");
            }
        }
        if self.record_type == DnsRecordType::Cname && self.values.len() > 1 {
            return invalid(format!("a CNAME has one value, not {}", self.values.len()), "remove the other values");
        }
        let ttl = self.ttl.filter(|ttl| !ttl.as_millis().is_multiple_of(1000) || *ttl > TTL_MAX)?;
        invalid(format!("ttl {ttl} is not a valid TTL"), "use whole seconds, such as 30s, and less than 68 years")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::action::Action;

    fn error_for(changes: &Value) -> Option<String> {
        let mut params = json!({
            "server": "127.0.0.1", "zone": "Example.Test.", "name": "db.example.test", "values": ["192.0.2.1"],
            "expected_values": [], "key": { "name": "baton", "secret": "" },
        });
        params.as_object_mut().expect("a map").extend(changes.as_object().expect("a map").clone());
        match Action::parse("dns.record", &params) {
            Ok(action) => action.find_invalid_params().map(|(message, _)| message),
            Err(error) => Some(error.to_string()),
        }
    }

    #[test]
    fn invalid_dns_parameters_are_rejected_with_their_value() {
        assert_eq!(error_for(&json!({})), None);
        assert_eq!(error_for(&json!({ "server": "::1", "name": "example.test", "values": [], "ttl": "0s" })), None);
        for (changes, expected) in [
            (json!({ "server": "127.0.0.1:53" }), "server \"127.0.0.1:53\" is not an address"),
            (json!({ "port": 0 }), "port 0"),
            (json!({ "name": "db" }), "name \"db\" is not in the zone"),
            (json!({ "name": "db.myexample.test" }), "is not in the zone"),
            (json!({ "name": "*.example.test" }), "is not a valid DNS name"),
            (json!({ "name": "db..example.test" }), "is not a valid DNS name"),
            (json!({ "name": "dö.example.test" }), "is not a valid DNS name"),
            (json!({ "key": { "name": "my key", "secret": "" } }), "key.name \"my key\""),
            (json!({ "values": ["192.0.2.1/24"] }), "in values is not an IPv4 address"),
            (json!({ "expected_values": ["pg1"] }), "\"pg1\" in expected_values"),
            (json!({ "type": "AAAA" }), "is not an IPv6 address"),
            (json!({ "type": "CNAME" }), "is not a host name"),
            (json!({ "type": "CNAME", "values": ["a.test", "b.test"] }), "one value, not 2"),
            (json!({ "type": "MX" }), "unknown variant `MX`"),
            (json!({ "ttl": "1500ms" }), "is not a valid TTL"),
            (json!({ "ttl": "600000h" }), "is not a valid TTL"),
            (json!({ "tll": "1s" }), "unknown field `tll`"),
        ] {
            let error = error_for(&changes).unwrap_or_else(|| panic!("{changes} was accepted"));
            assert!(error.contains(expected), "{changes}: {error}");
        }
    }
}
