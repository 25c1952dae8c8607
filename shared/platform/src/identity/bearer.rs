//! Revoked certificates, which are refused although they are still valid.
//!
//! A revocation names the owner and has a random ID. It covers every certificate of that owner that does not carry the
//! ID. The authority can know the ID only after the revocation, so no clock is involved. Revocations by older versions
//! have no ID, and cover the certificates that were made before their time.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use super::{Identity, Name, Validity};
use crate::ca::CLOCK_SKEW_MAX;
use crate::random::Random;

/// The owner of certificates, without a role: `agent/db1`, `coordinator/c1`, `operator/ana`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bearer(String);

/// Text that names no owner.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is nobody with a certificate: write agent/HOST, coordinator/NAME or operator/NAME")]
pub struct BearerError(String);

impl Bearer {
    /// The text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Identity {
    /// Whose certificate this is. An invitation belongs to the identity that is invited.
    pub fn bearer(&self) -> Bearer {
        match self {
            Identity::Invited { whom } => whom.bearer(),
            itself => Bearer(format!("{}/{}", itself.kind(), itself.name())),
        }
    }
}

impl fmt::Display for Bearer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for Bearer {
    type Err = BearerError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts = text.split_once('/').filter(|(kind, _)| ["agent", "coordinator", "operator"].contains(kind));
        let is_one = parts.is_some_and(|(_, name)| name.parse::<Name>().is_ok());
        if is_one { Ok(Self(text.to_owned())) } else { Err(BearerError(text.to_owned())) }
    }
}

/// A certificate carries a [`RevocationId`] as a DNS name in this reserved domain. Renewals copy DNS names, also those by
/// an authority of an older version, so the ID passes from an invitation to its certificate and to every renewal.
const REVOCATION_DOMAIN: &str = ".revocation.baton.invalid";

/// Identifies one revocation: eight hexadecimal digits. It is not a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevocationId(u32);

/// Text that is not a [`RevocationId`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a revocation ID: expected eight hexadecimal digits, such as 3fa85f64")]
pub struct RevocationIdError(String);

impl RevocationId {
    /// The ID of a new revocation.
    pub fn generate(random: &Random) -> Self {
        Self(u32::from_be_bytes(random.bytes()))
    }

    /// The name to add to the addresses of a certificate that is issued after this revocation.
    pub fn dns_name(self) -> String {
        format!("{self}{REVOCATION_DOMAIN}")
    }

    pub(super) fn from_dns_name(name: &str) -> Option<Self> {
        name.strip_suffix(REVOCATION_DOMAIN)?.parse().ok()
    }
}

impl fmt::Display for RevocationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

impl FromStr for RevocationId {
    type Err = RevocationIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_id = text.len() == 8 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        u32::from_str_radix(text, 16).ok().filter(|_| is_id).map(Self).ok_or_else(|| RevocationIdError(text.to_owned()))
    }
}

/// The latest revocation of each owner.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Revoked {
    /// Seconds since 1970. They decide only for an owner without an ID.
    times: BTreeMap<Bearer, i64>,
    ids: BTreeMap<Bearer, RevocationId>,
}

impl Revoked {
    /// Adds the IDs of revocations, as pairs of text such as `agent/db1` and `3fa85f64`. Malformed pairs are skipped.
    pub fn with_ids(mut self, ids: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>) -> Self {
        for (bearer, id) in ids {
            if let (Ok(bearer), Ok(id)) = (bearer.as_ref().parse(), id.as_ref().parse()) {
                self.ids.insert(bearer, id);
            }
        }
        self
    }

    /// Whether nothing is revoked.
    pub fn is_empty(&self) -> bool {
        self.times.is_empty() && self.ids.is_empty()
    }

    /// The ID that a certificate of this identity must carry, if any.
    pub fn id_of(&self, who: &Identity) -> Option<RevocationId> {
        self.ids.get(&who.bearer()).copied()
    }

    /// Whether this certificate is revoked.
    pub fn covers(&self, who: &Identity, validity: Validity) -> bool {
        if self.is_empty() {
            return false;
        }
        if let Some(id) = self.id_of(who) {
            return validity.after_revocation != Some(id);
        }
        // A certificate begins some time before it was made, for hosts whose clocks are behind.
        let made = validity.begins_unix_s.saturating_add(CLOCK_SKEW_MAX.as_secs() as i64);
        self.times.get(&who.bearer()).is_some_and(|since| made < *since)
    }
}

impl FromIterator<(Bearer, i64)> for Revoked {
    fn from_iter<T: IntoIterator<Item = (Bearer, i64)>>(all: T) -> Self {
        Self { times: all.into_iter().collect(), ids: BTreeMap::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_that_was_made_before_is_good_for_nothing_and_the_next_one_is_good() {
        let [since, hour] = [1_800_000_000, 3_600];
        let revoked = Revoked::from_iter([("operator/ana".parse().unwrap(), since)]);
        let covers = |who: &str, made: i64| {
            let validity =
                Validity { begins_unix_s: made - hour, ends_unix_s: made + 90 * 86_400, after_revocation: None };
            revoked.covers(&who.parse().unwrap(), validity)
        };
        assert!(
            covers("baton://operator/ana?role=admin", since - 1) && covers("baton://operator/ana?role=viewer", 5_000)
        );
        assert!(!covers("baton://operator/ana?role=admin", since));
        assert!(!covers("baton://agent/ana", since - 1), "another one of that name");
        let invited = Revoked::from_iter([("agent/db1".parse().unwrap(), since)]);
        let validity = Validity { begins_unix_s: since - hour - 1, ends_unix_s: since + 9, after_revocation: None };
        assert!(
            invited.covers(&"baton://invited/agent/db1".parse().unwrap(), validity),
            "the line that was made for it"
        );
    }

    #[test]
    fn revocation_with_id_ignores_the_time_of_issue() {
        let since = 1_800_000_000;
        let revoked = Revoked::from_iter([("agent/db1".parse().unwrap(), since)]).with_ids([("agent/db1", "0000002a")]);
        for made in [since - 86_400, since, since + 86_400] {
            let covers = |id: Option<u32>| {
                let after_revocation = id.map(RevocationId);
                let validity = Validity { begins_unix_s: made, ends_unix_s: made + 60, after_revocation };
                revoked.covers(&"baton://agent/db1".parse().unwrap(), validity)
            };
            assert_eq!([None, Some(41), Some(42), Some(43)].map(covers), [true, true, false, true]);
        }
    }

    #[test]
    fn only_who_can_have_a_certificate_can_be_named() {
        for good in ["agent/db1.example.org", "coordinator/c1", "operator/ana"] {
            assert_eq!(good.parse::<Bearer>().unwrap().to_string(), good);
        }
        for bad in ["db1", "agent/", "agent/DB1", "invited/agent/db1", "baton://agent/db1", "operator/ana?role=admin"] {
            assert!(bad.parse::<Bearer>().is_err(), "{bad}");
        }
    }
}
