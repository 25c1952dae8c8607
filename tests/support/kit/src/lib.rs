//! What the tests of every crate share. It depends on no other crate of Baton.

pub mod poll;
pub mod repository;
