//! The `pg.*` actions, which manage PostgreSQL's built-in streaming replication.
//!
//! The actions inspect files and processes before they use SQL, because those are available even when the server is
//! down. A failed login is never taken as evidence of whether a server accepts writes. SQL sessions use the server's
//! Unix socket, as the server's OS user and without a password. Polling starts at one-millisecond intervals.

mod archive;
mod check_databases;
mod check_login;
mod check_unreplicated;
mod checkpoint;
mod checks;
mod client_gate;
mod commit_check;
mod commit_monitor;
mod consumers;
mod discover;
mod follow;
mod heartbeat;
mod hung_restore;
mod inherit_tls;
mod listeners;
mod logical;
mod promote;
mod readable;
mod ready;
mod rehearse;
mod replica;
mod restart;
mod server;
mod set_password;
mod shut_down;
mod start;
mod state;
mod stop;
mod sync_slots;
mod synchronous;
#[cfg(all(test, unix))]
mod test_support;

pub use client_gate::ClientGate;
pub use commit_check::{CommitTester, TestCommit};
pub use commit_monitor::CommitMonitor;
pub use discover::discover_servers;
pub use heartbeat::write_heartbeat;
pub use readable::check_readable;
pub use replica::{
    durable_log::WalEndRecorder,
    unmanaged::{open_for_writes, release_server},
};
pub use server::reserved_session::SessionReservation;
pub use stop::kill;
