//! A test environment in Linux network namespaces. It has three coordinators and two hosts, and a test can cut their
//! connections in either direction.
//!
//! It runs one test service, which must never run on both hosts at once. The code calls that service the component. The
//! service and its clients log their activity with timestamps from the same monotonic clock. Split brain is detected
//! from these logs alone, never from Baton's own reports.

pub mod clients;
pub mod clocks;
pub mod component;
pub mod wan;
pub mod group;
pub mod checker;
pub mod network;
pub mod watchdog;
pub mod world;

pub use checker::{SplitBrainCheckSummary, TestServiceActivePeriod, WriteAcknowledgedByTestService, check_exclusivity};
pub use clients::ContinuousWriteClients;
pub use network::LinuxNamespaceNetwork;
pub use watchdog::SimulatedWatchdog;
pub use world::{NamespaceLabOptions, NetworkNamespaceLab};
