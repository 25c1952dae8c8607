//! Secrets such as passwords. They are passed around by name, and only the process that uses a secret reads its value.
//!
//! A secret value never appears in logs, network messages, output, plans or errors. This module never prints, stores or
//! compares one.

use std::fmt;

use zeroize::Zeroizing;

pub mod store;

pub use store::{SECRET_BYTES_MAX, SecretCommand, SecretStore, SecretStoreOptions};

/// A secret value that is zeroized on drop and redacted when formatted.
#[derive(Clone)]
pub struct Secret(Zeroizing<String>);

impl Secret {
    /// Takes ownership of the value.
    pub fn new(value: String) -> Self {
        Self(Zeroizing::new(value))
    }

    /// Returns the plaintext. Callers must not keep a copy.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Concatenates secrets in order.
    pub fn joined(parts: &[Secret]) -> Self {
        // Preallocate, because a growing string leaves fragments of the value in freed memory.
        let mut whole = Zeroizing::new(String::with_capacity(parts.iter().map(|part| part.expose().len()).sum()));
        parts.iter().for_each(|part| whole.push_str(part.expose()));
        Self(whole)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[secret]")
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[secret]")
    }
}

/// Why a secret could not be read, with its name and the locations searched.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{code} {message}. {remedy}")]
pub struct SecretError {
    /// The error code, as documented in shared/errors/catalogue.
    pub code: &'static str,
    pub message: String,
    pub remedy: String,
}

impl SecretError {
    fn new(code: &'static str, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { code, message: message.into(), remedy: remedy.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_value_is_redacted_in_debug_and_display() {
        let secret = Secret::new("hunter2".into());
        assert_eq!(format!("{secret} {secret:?} {:#?}", Some(&secret)), "[secret] [secret] Some(\n    [secret],\n)");
        assert_eq!(Secret::joined(&[Secret::new("a".into()), secret]).expose(), "ahunter2");
    }
}
