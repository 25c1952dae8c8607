//! Baton's error codes: a constant for each, such as `btn::NO_SUCH_GROUP`, and the catalogue that explains them.
//!
//! The build script generates the constants from the catalogue, so a code without an explanation does not compile.
//! Messages stay with the code that reports them, because they carry values.

pub mod catalogue;
mod class;

pub use class::ErrorCodeClass;

include!(concat!(env!("OUT_DIR"), "/codes.rs"));
