//! Resolves secret names to values. A task order carries only the name, and the value is looked up on this host.
//!
//! A value must never appear in logs, network messages, task output, plans or errors. This module therefore never
//! prints, stores or compares one.

use async_trait::async_trait;
use baton_model::{
    outcome::Fault,
    text::{TextSegment, TextWithSecrets},
};
use baton_platform::secrets::SecretError;

use crate::policy::Policy;

pub mod redaction;

pub use baton_model::passwords;
pub use baton_platform::secrets::{SECRET_BYTES_MAX, Secret, SecretCommand, SecretStore, SecretStoreOptions};
pub use redaction::SecretRedactor;

/// The source of this host's secrets.
#[async_trait]
pub trait SecretProvider: Send + Sync {
    /// Returns the secret's value. If it is missing, the error names the secret and the locations searched.
    async fn secret(&self, name: &str) -> Result<Secret, Fault>;
}

#[async_trait]
impl SecretProvider for SecretStore {
    async fn secret(&self, name: &str) -> Result<Secret, Fault> {
        let found = self.read(name).await;
        found.map_err(|SecretError { code, message, remedy }| Fault::new(code, message, remedy))
    }
}

/// Substitutes secret values into a text. The policy must allow each secret. Each value is registered with the redactor
/// before it is used.
pub async fn resolve(
    text: &TextWithSecrets,
    secrets: &dyn SecretProvider,
    policy: &Policy,
    redactor: &SecretRedactor,
) -> Result<Secret, Fault> {
    let pieces = match text {
        TextWithSecrets::Plain(text) => return Ok(Secret::new(text.clone())),
        TextWithSecrets::Pieces { pieces } => pieces,
    };
    let mut values: Vec<Secret> = Vec::with_capacity(pieces.len());
    for piece in pieces {
        match piece {
            TextSegment::Text(text) => values.push(Secret::new(text.clone())),
            TextSegment::Secret(name) => {
                policy.check_secret(name)?;
                let value = secrets.secret(name).await?;
                redactor.remember(name, &value);
                values.push(value);
            }
        }
    }
    Ok(Secret::joined(&values))
}
