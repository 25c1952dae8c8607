//! Validated names of hosts, coordinators and operators, as they appear in certificates.
//!
//! The allowed characters are safe in file names, log lines and URIs without quoting.

use std::fmt;
use std::str::FromStr;

/// A name of 1 to 63 lowercase letters, digits and `-._`, starting with a letter or digit. This excludes `..` and `-x`,
/// which paths and command lines would misread.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IdentityName(String);

/// The error for an invalid identity name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid name `{text}`: use 1 to 63 lowercase letters, digits, `-`, `.` or `_`, starting with a letter or digit"
)]
pub struct IdentityNameError {
    text: String,
}

impl IdentityName {
    /// The maximum length of a name.
    pub const LENGTH_MAX: usize = 63;

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for IdentityName {
    type Err = IdentityNameError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
        let good = text.len() <= Self::LENGTH_MAX
            && text.bytes().next().is_some_and(plain)
            && text.bytes().all(|b| plain(b) || matches!(b, b'-' | b'.' | b'_'));
        if good { Ok(Self(text.to_owned())) } else { Err(IdentityNameError { text: text.to_owned() }) }
    }
}

impl fmt::Display for IdentityName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl AsRef<str> for IdentityName {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl From<IdentityName> for String {
    fn from(name: IdentityName) -> Self {
        name.0
    }
}

impl serde::Serialize for IdentityName {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> serde::Deserialize<'de> for IdentityName {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_name_enforces_length_and_character_rules() {
        let longest = "a".repeat(63);
        for good in ["a", "0", "pom-db_1.example", longest.as_str()] {
            assert_eq!(good.parse::<IdentityName>().unwrap().as_str(), good);
        }
        let longer = "a".repeat(64);
        for bad in ["", "A", "-a", ".", "..", "_a", "a b", "a/b", "é", "a\n", longer.as_str()] {
            assert!(bad.parse::<IdentityName>().is_err(), "{bad:?}");
        }
    }
}
