//! Shared infrastructure for all Baton processes: certificates, connections, clocks, randomness, configuration, logging
//! and graceful shutdown.
//!
//! This crate knows nothing about groups, plans or runs. Network, clock and randomness are injected ([`dial::Dialer`],
//! [`listen::ConnectionListener`], [`clock::Clock`], [`random::RandomSource`]), so that a whole cluster can run in a simulation.

pub mod address;
pub mod dial;
pub mod http_client;
pub mod listen;
pub mod missing_files;

pub mod ca;
pub mod identity;
pub mod system_roots;
pub mod tls;
pub mod enrolment;

pub mod backoff;
pub mod clock;
pub mod random;

pub mod atomic_file;
pub mod error_chain;
pub mod config;
pub mod path_checks;
pub mod private_files;
pub mod secrets;
pub mod shutdown;
pub mod supervisor;
pub mod os;
pub mod os_version;
pub mod telemetry;
