//! The simulated product of the `genesys-framework` lab: two sites with SQL Server, Configuration Servers, Solution
//! Control Servers, a Message Server, proxies and components. Each is a real process on a machine with its own address.
//!
//! It is independent of Baton, so it can verify Baton's behaviour: its components report their own state.

pub mod component;
pub mod dns;
pub mod site;
pub mod installation;
pub mod world;

#[cfg(test)]
mod proxy_connected;

pub use component::GenesysComponent;
pub use dns::{SimulatedDns, UpstreamServerAddress};
pub use installation::GenesysInstallation;
pub use site::GenesysSite;
pub use world::{GenesysSimulationSpeed, SimulatedGenesys};
