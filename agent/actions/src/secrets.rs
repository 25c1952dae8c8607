//! Resolves secrets: the name in an order becomes a value only on this host. The value must never appear in the log, on
//! the wire, in output, in a plan or in an error, so nothing here prints, stores or compares one.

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

/// Fills in the secrets of a text. The policy must allow each secret. Each value is given to the redactor before it is
/// used.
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
