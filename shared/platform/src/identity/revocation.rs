//! Certificate revocation.
//!
//! A revocation applies to a subject, such as `agent/db1`, and has a random ID. Afterwards, a certificate for that
//! subject is accepted only if it contains the ID. An earlier certificate cannot contain it, so no clock is needed to
//! tell old certificates from new ones.
//!
//! Revocations made by older Baton versions have a timestamp instead of an ID. They reject the certificates issued
//! before that time.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use super::{CertificateValidity, Identity, IdentityName};
use crate::ca::CLOCK_SKEW_MAX;
use crate::random::RandomSource;

/// The subject of a certificate, without a role: `agent/db1`, `coordinator/c1`, `operator/ana`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CertificateSubject(String);

/// The error for a string that is not a valid certificate subject.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid certificate subject `{0}`: expected agent/HOST, coordinator/NAME or operator/NAME")]
pub struct SubjectParseError(String);

impl CertificateSubject {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Identity {
    /// The subject of this identity's certificates, such as `agent/db1`. For an invitation, it is the subject of the
    /// invited agent or coordinator.
    pub fn subject(&self) -> CertificateSubject {
        match self {
            Identity::Invited { invitee } => invitee.subject(),
            identity => CertificateSubject(format!("{}/{}", identity.kind(), identity.name())),
        }
    }
}

impl fmt::Display for CertificateSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for CertificateSubject {
    type Err = SubjectParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts = text.split_once('/').filter(|(kind, _)| ["agent", "coordinator", "operator"].contains(kind));
        let is_valid = parts.is_some_and(|(_, name)| name.parse::<IdentityName>().is_ok());
        if is_valid { Ok(Self(text.to_owned())) } else { Err(SubjectParseError(text.to_owned())) }
    }
}

/// The suffix that turns a [`RevocationId`] into a DNS name for use in a certificate. On renewal, even older versions
/// of the CA copy DNS names to the new certificate, so an ID stored this way is not lost.
const REVOCATION_DOMAIN: &str = ".revocation.baton.invalid";

/// Identifies one revocation: eight hexadecimal digits. It is not a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevocationId(u32);

/// The error for a string that is not a valid [`RevocationId`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a revocation ID: expected eight hexadecimal digits, such as 3fa85f64")]
pub struct RevocationIdError(String);

impl RevocationId {
    /// The ID of a new revocation.
    pub fn generate(random: &RandomSource) -> Self {
        Self(u32::from_be_bytes(random.bytes()))
    }

    /// Returns the DNS name that marks a certificate as issued after this revocation.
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

/// The latest revocation of each certificate subject.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RevocationList {
    /// Revocation times in Unix seconds, used only for subjects without a revocation ID.
    times: BTreeMap<CertificateSubject, i64>,
    ids: BTreeMap<CertificateSubject, RevocationId>,
}

impl RevocationList {
    /// Adds revocations, each given as a subject and a revocation ID, such as `("agent/db1", "3fa85f64")`. Malformed
    /// pairs are skipped.
    pub fn with_ids(mut self, ids: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>) -> Self {
        for (subject, id) in ids {
            if let (Ok(subject), Ok(id)) = (subject.as_ref().parse(), id.as_ref().parse()) {
                self.ids.insert(subject, id);
            }
        }
        self
    }

    /// Whether nothing is revoked.
    pub fn is_empty(&self) -> bool {
        self.times.is_empty() && self.ids.is_empty()
    }

    /// Returns the ID of the identity's latest revocation, if any. Only certificates that carry this ID are accepted.
    pub fn id_of(&self, identity: &Identity) -> Option<RevocationId> {
        self.ids.get(&identity.subject()).copied()
    }

    /// Whether this certificate is revoked.
    pub fn covers(&self, identity: &Identity, validity: CertificateValidity) -> bool {
        if self.is_empty() {
            return false;
        }
        if let Some(id) = self.id_of(identity) {
            return validity.after_revocation != Some(id);
        }
        // Compute when the certificate was really issued. Its `notBefore` time is backdated by `CLOCK_SKEW_MAX`.
        let issued_at = validity.begins_unix_s.saturating_add(CLOCK_SKEW_MAX.as_secs() as i64);
        self.times.get(&identity.subject()).is_some_and(|since| issued_at < *since)
    }
}

impl FromIterator<(CertificateSubject, i64)> for RevocationList {
    fn from_iter<T: IntoIterator<Item = (CertificateSubject, i64)>>(all: T) -> Self {
        Self { times: all.into_iter().collect(), ids: BTreeMap::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revocation_without_id_affects_only_previously_issued_certificates() {
        let [since, hour] = [1_800_000_000, 3_600];
        let revoked = RevocationList::from_iter([("operator/ana".parse().unwrap(), since)]);
        let covers = |identity: &str, issued_at: i64| {
            let validity = CertificateValidity {
                begins_unix_s: issued_at - hour,
                ends_unix_s: issued_at + 90 * 86_400,
                after_revocation: None,
            };
            revoked.covers(&identity.parse().unwrap(), validity)
        };
        assert!(
            covers("baton://operator/ana?role=admin", since - 1) && covers("baton://operator/ana?role=viewer", 5_000)
        );
        assert!(!covers("baton://operator/ana?role=admin", since));
        assert!(!covers("baton://agent/ana", since - 1), "a different kind with the same name");
        let invited = RevocationList::from_iter([("agent/db1".parse().unwrap(), since)]);
        let validity =
            CertificateValidity { begins_unix_s: since - hour - 1, ends_unix_s: since + 9, after_revocation: None };
        assert!(invited.covers(&"baton://invited/agent/db1".parse().unwrap(), validity), "invitations are revoked too");
    }

    #[test]
    fn only_certificates_carrying_the_revocation_id_are_valid_after_revocation() {
        let since = 1_800_000_000;
        let revoked =
            RevocationList::from_iter([("agent/db1".parse().unwrap(), since)]).with_ids([("agent/db1", "0000002a")]);
        for issued_at in [since - 86_400, since, since + 86_400] {
            let covers = |id: Option<u32>| {
                let after_revocation = id.map(RevocationId);
                let validity =
                    CertificateValidity { begins_unix_s: issued_at, ends_unix_s: issued_at + 60, after_revocation };
                revoked.covers(&"baton://agent/db1".parse().unwrap(), validity)
            };
            assert_eq!([None, Some(41), Some(42), Some(43)].map(covers), [true, true, false, true]);
        }
    }

    #[test]
    fn certificate_subject_must_be_identity_kind_and_valid_name() {
        for good in ["agent/db1.example.org", "coordinator/c1", "operator/ana"] {
            assert_eq!(good.parse::<CertificateSubject>().unwrap().to_string(), good);
        }
        for bad in ["db1", "agent/", "agent/DB1", "invited/agent/db1", "baton://agent/db1", "operator/ana?role=admin"] {
            assert!(bad.parse::<CertificateSubject>().is_err(), "{bad}");
        }
    }
}
