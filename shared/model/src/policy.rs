//! What actions and probes need from a host's policy. The agent checks these requirements, and `baton policy` turns them
//! into a policy file. Nothing here depends on the operating system, because the two may run on different ones.

mod command;
mod component;
pub mod environment;
pub mod pattern;

pub use crate::action::command_purpose::CommandPurpose;
pub use crate::action::requirements::{PolicyRequirement, PolicyRequirements, RunTimeRequirement, policy_requirements};
pub use command::{CommandLine, CommandPattern, quote};
pub use component::{probe_actions, systemd_services};
