//! Integration tests for the platform crate, using real files, loopback connections and signals.

mod addresses;
mod authority;
mod callers;
mod enrolment;
mod handshakes;
mod installation;
mod listening;
mod named_files;
mod renewal;
mod revocation;
mod secrets;
mod signals;
mod rotation;
mod telemetry;
