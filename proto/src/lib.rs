//! The gRPC types generated from `baton/v1/*.proto`, and a typed form of the operator commands in them.

pub mod act;

/// Messages and services of `baton.v1`.
pub mod v1 {
    #![allow(clippy::all, missing_docs)]
    include!("generated/baton.v1.rs");
}

/// The encoded `FileDescriptorSet`, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");
