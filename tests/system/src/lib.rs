//! Shared by the system tests: an installation of real processes on loopback, its hosts, the files of its group, and
//! the output of `baton`. Effects are counted from the files that they leave, and never from Baton's reports.

pub mod calls;
pub mod chance;
pub mod growth;
pub mod manual;
pub mod namespaces;
pub mod procedure;
pub mod search;
pub mod small_disk;
pub mod stand_in;
pub mod stricken;
mod table;
pub mod world;

pub use world::{PATIENCE, Said, World, eventually};
