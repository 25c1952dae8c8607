//! Deterministic simulation: runs the real coordinators and agents in one thread on a simulated network, clock and
//! disk. The seed determines everything.
//!
//! The operator's client, gRPC and TLS are real code. So are the coordinators' consensus, engine, dispatcher and
//! sessions, and the agents' journal, executor, guard and lease. Only time, network delivery, disks and the effects of
//! actions on hosts are simulated.
//!
//! The modules are listed in reading order. [`invariant`] contains the checks.

pub mod entropy;
pub mod random_streams;
pub mod incarnation;
pub mod trace;
pub mod log_capture;

pub mod clock;
pub mod disk;
pub mod network;
pub mod process;

pub mod simulated_hosts;
pub mod simulated_action;
pub mod database;
pub mod product;

pub mod agent;
pub mod coordinator;
pub mod operator;

pub mod record;
pub mod invariant;

pub mod plan;
pub mod node;
pub mod simulator;
pub mod verdict;

pub mod driver;
pub mod shrink;
pub mod mutation;
