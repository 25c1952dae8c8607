//! Disk and wire encoding. Uses postcard, which is compact and supports all openraft types.
//!
//! Postcard is not self-describing, so the reader must know the type. Every format starts with a version number, and
//! trailing bytes are an error.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::to_stdvec(value).expect("postcard encodes every type of this crate into memory")
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    let (value, rest) = postcard::take_from_bytes(bytes).map_err(invalid)?;
    match rest.len() {
        0 => Ok(value),
        n => Err(invalid(format!("{n} trailing bytes after the decoded value"))),
    }
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
