//! The lab: complete simulated installations on one machine, with real servers, for demonstrating and testing Baton.
//!
//! It provides everything other than Baton: other vendors' databases and services, and fault injection. It verifies
//! results independently, without relying on Baton's own reports.

pub mod bind;
pub mod cluster;
pub mod data_mover;
pub mod genesys;
pub mod group_file;
pub mod horizon;
pub mod installation;
pub mod isolation;
pub mod ledger;
pub mod machine;
pub mod mariadb;
pub mod namespaces;
pub mod packages;
pub mod persistent_chat;
pub mod pom;
pub mod ports;
pub mod postgresql;
pub mod processes;
pub mod shell;
pub mod site;
pub mod sqlserver;
pub mod story;
pub mod virtual_host;
