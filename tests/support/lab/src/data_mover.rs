//! Simulates Teradata Data Mover for the `teradata-data-mover` test environment.
//!
//! There is a primary and a secondary server. Each has a daemon, a REST service, an ActiveMQ broker, three Data Mover
//! agents, the bundled DSA (Data Stream Architecture) service, and a synchronization monitor. Each stores its jobs in a
//! real PostgreSQL server, called the repository.
//!
//! The simulation is independent of Baton, so it can verify Baton's behaviour: the responses to clients show which
//! server was active at any time.
//!
//! ```text
//! client ─POST▶ REST ─▶ daemon ─▶ repository ─publication, subscription▶ repository of the other side
//!                         └─▶ broker ◀─ agents
//! ```
//!
//! According to the vendor's User Guide (17.10 to 20.01), PostgreSQL logical replication keeps the repositories in
//! sync, and the synchronization monitor only watches it. The names of the services, publication and subscription are
//! assumed.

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
