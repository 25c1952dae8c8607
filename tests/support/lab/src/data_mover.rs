//! The simulated product of the `teradata-data-mover` lab: a primary and a secondary server, each with a daemon, a REST
//! service, an ActiveMQ broker, three agents, a bundled DSA, a service that monitors synchronization, and a real
//! PostgreSQL as its repository.
//!
//! It is independent of Baton, so it can verify Baton's behaviour: the responses to clients show which side was active
//! when.
//!
//! ```text
//! client ─POST▶ REST ─▶ daemon ─▶ repository ─publication, subscription▶ repository of the other side
//!                         └─▶ broker ◀─ agents
//! ```
//!
//! From the vendor's User Guide (17.10 to 20.01): repositories are synchronized by PostgreSQL logical replication, which a
//! service only monitors. The names of the services, publication and subscription are assumed.

pub mod client;
pub mod component;
pub mod checker;
pub mod side;

mod agent;
mod broker;
mod daemon;
mod rest;

pub mod installation;
pub mod repository;
pub mod world;

pub use client::DataMoverJobClient;
pub use component::DataMoverComponent;
pub use installation::DataMoverInstallation;
pub use repository::DataMoverRepository;
pub use side::DataMoverSite;
pub use world::{DataMoverComponentToKill, SimulatedDataMover};
