//! Tests of a whole agent, mostly as a process that is connected to a mock coordinator.

mod daemon;
mod support;

mod guard;
mod orders;
mod recovery;
mod sampled;
mod samples;
mod self_test;
mod session;
mod silence;
mod supervision;
mod virtual_host;
