//! SHA-256 of a value's canonical JSON. Plans use it to identify their exact inputs.

use std::fmt;

use baton_encoding::to_hex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::Digest as _;

/// Lower-case hexadecimal SHA-256.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Digest(pub String);

impl Digest {
    pub fn of_bytes(bytes: &[u8]) -> Self {
        Self(to_hex(&sha2::Sha256::digest(bytes)))
    }

    /// The digest of a text file. It does not depend on a byte order mark or on CRLF line endings.
    pub fn of_text(text: &str) -> Self {
        Self::of_bytes(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").as_bytes())
    }

    /// The digest of a value's JSON. Replicated types hold ordered maps only, so the text is canonical.
    pub fn of<T: Serialize>(value: &T) -> Self {
        Self::of_bytes(&serde_json::to_vec(value).expect("model types have string keys and no failing serializers"))
    }

    /// The first twelve characters, for display.
    pub fn short(&self) -> &str {
        self.0.get(..12).unwrap_or(&self.0)
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}
