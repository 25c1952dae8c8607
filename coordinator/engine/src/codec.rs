//! The on-disk encoding of commands and snapshots: versioned JSON, so that later releases can recognize and convert it.
//!
//! An unknown field is an error. A coordinator that ignored it would silently diverge from those that know it.

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    command::{LogCommand, Proposal},
    level::FeatureLevel,
    state::ReplicatedState,
};

use self::unknown::first_unknown_field;

mod unknown;

/// Incremented when the encoding of proposals or of the state changes.
pub const VERSION: u32 = 1;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StateCodecError {
    #[error("cannot decode: {0}")]
    Malformed(String),
    #[error(
        "format version {found} is not supported (this binary supports version {VERSION}). Use a Baton version at least as new as the one that wrote the data."
    )]
    Version { found: u32 },
    #[error("unknown field {place}")]
    Unknown { place: String },
    /// The data was written by a cluster that uses newer features than this binary supports. Even if this coordinator
    /// could read every field, it would compute a different state than the other coordinators.
    #[error("feature level {found} is not supported (this binary supports up to level {})", FeatureLevel::SUPPORTED)]
    Level { found: FeatureLevel },
}

#[derive(Serialize)]
struct VersionedDocumentRef<'a, T> {
    version: u32,
    body: &'a T,
}

#[derive(Deserialize)]
struct EncodingVersionHeader {
    version: u32,
}

#[derive(Deserialize)]
struct VersionedDocument<T> {
    body: T,
}

fn encode<T: Serialize>(body: &T) -> Vec<u8> {
    serde_json::to_vec(&VersionedDocumentRef { version: VERSION, body })
        .expect("replicated types have string keys and no failing serializers")
}

/// Decodes a document, ignoring unknown fields. Never use this alone for data that enters the replicated state.
fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, StateCodecError> {
    let header: EncodingVersionHeader =
        serde_json::from_slice(bytes).map_err(|error| StateCodecError::Malformed(error.to_string()))?;
    if header.version != VERSION {
        return Err(StateCodecError::Version { found: header.version });
    }
    serde_json::from_slice::<VersionedDocument<T>>(bytes)
        .map(|read| read.body)
        .map_err(|error| StateCodecError::Malformed(shorten_error(&error)))
}

/// Removes the list of expected names from serde's error message.
fn shorten_error(error: &serde_json::Error) -> String {
    let text = error.to_string();
    text.split(", expected one of").next().unwrap_or_default().to_owned()
}

/// Decodes a document and rejects it if it has any unknown field.
fn decode_strict<T: DeserializeOwned + Serialize>(bytes: &[u8]) -> Result<T, StateCodecError> {
    let body: T = decode(bytes)?;
    let malformed = |error: serde_json::Error| StateCodecError::Malformed(error.to_string());
    let raw: VersionedDocument<serde_json::Value> = serde_json::from_slice(bytes).map_err(malformed)?;
    // Serialize the decoded value again. Any input field that is missing from the result is unknown to this binary.
    let round_tripped = serde_json::to_value(&body).map_err(malformed)?;
    match first_unknown_field(&raw.body, &round_tripped) {
        None => Ok(body),
        Some(path) => Err(StateCodecError::Unknown { place: path }),
    }
}

fn check_level_supported(level: FeatureLevel) -> Result<(), StateCodecError> {
    if level <= FeatureLevel::SUPPORTED { Ok(()) } else { Err(StateCodecError::Level { found: level }) }
}

pub fn encode_proposal(proposal: &Proposal) -> Vec<u8> {
    encode(proposal)
}

pub fn decode_proposal(bytes: &[u8]) -> Result<Proposal, StateCodecError> {
    let proposal: Proposal = decode_strict(bytes)?;
    if let LogCommand::RaiseLevel { level } = &proposal.command {
        check_level_supported(*level)?;
    }
    Ok(proposal)
}

pub fn encode_answer(answer: &crate::command::ProposalResult) -> Vec<u8> {
    encode(answer)
}

pub fn decode_answer(bytes: &[u8]) -> Result<crate::command::ProposalResult, StateCodecError> {
    decode(bytes)
}

#[derive(Serialize)]
struct StateSnapshotRef<'a> {
    state: &'a ReplicatedState,
}

#[derive(Serialize, Deserialize)]
struct StateSnapshot {
    state: ReplicatedState,
}

pub fn encode_state(state: &ReplicatedState) -> Vec<u8> {
    encode(&StateSnapshotRef { state })
}

pub fn decode_state(bytes: &[u8]) -> Result<ReplicatedState, StateCodecError> {
    let StateSnapshot { state } = decode_strict(bytes)?;
    check_level_supported(state.level)?;
    Ok(state)
}
