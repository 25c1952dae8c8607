//! Simulates Genesys Framework for the `genesys-framework` test environment. There are two sites with SQL Server,
//! Configuration Servers, Solution Control Servers, a Message Server, proxies and other components. Each component is a
//! real process on a simulated machine with its own address.
//!
//! The simulation is independent of Baton, so it can verify Baton's behaviour: the components report their own state.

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
