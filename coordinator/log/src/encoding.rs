//! Disk and wire encoding: the types of `layout.rs`, written with postcard.
//!
//! Postcard is not self-describing, so the reader must know the type. Every format starts with a version number, and
//! trailing bytes are an error. openraft is built without its `serde` feature, so none of its types can define a
//! format.

mod conversions;
mod layout;

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// A value that is stored, or sent to another coordinator.
pub(crate) trait Encodable: Sized {
    /// The type that defines the value's bytes.
    type Layout: Serialize + DeserializeOwned;

    fn to_layout(&self) -> Self::Layout;
    fn from_layout(layout: Self::Layout) -> io::Result<Self>;
}

pub(crate) fn encode<T: Encodable>(value: &T) -> Vec<u8> {
    postcard::to_vec(&value.to_layout()).expect("postcard encodes every type of this crate into memory")
}

pub(crate) fn decode<T: Encodable>(bytes: &[u8]) -> io::Result<T> {
    let (layout, rest) = postcard::take_from_bytes(bytes).map_err(invalid)?;
    match rest.len() {
        0 => T::from_layout(layout),
        n => Err(invalid(format!("{n} trailing bytes after the decoded value"))),
    }
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
