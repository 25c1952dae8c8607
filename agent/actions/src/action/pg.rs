//! The `pg.*` actions, which manage PostgreSQL's built-in streaming replication.
//!
//! The actions inspect files and processes before they use SQL, because those are available even when the server is
//! down. A failed login is never taken as evidence of whether a server accepts writes. SQL sessions use the server's
//! Unix socket, as the server's OS user and without a password. Polling starts at one-millisecond intervals.

use std::time::Duration;

use baton_model::outcome::Fault;
use serde_json::{Value, json};

use super::ActionContext;
use crate::host::{
    postgres::PgSession,
    postmaster::{LocalPgServer, LocalPgServerStatus, Lsn},
};

mod archive;
mod conflict;
mod discover;
mod follow;
mod heartbeat;
mod wal_end;
mod logical;
mod conninfo;
mod promote;
mod proof;
mod ready;
mod recovery_limits;
mod replica;
mod start_stop;
mod slots;
mod standby_end;
mod state;
mod sync_slots;
mod synchronous;
mod torn_record;
mod upstream;

pub use discover::discover_servers;
pub use heartbeat::write_heartbeat;
use proof::NoDataLossProof;
pub use start_stop::kill;

/// Maximum interval between polls.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(50);

/// Opens a superuser session over the server's Unix socket.
async fn open_session(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    context: &ActionContext,
) -> Result<PgSession, Fault> {
    let remedy = format!(
        "If {} does not respond, restart it. If it refuses the login, add the line \"local all {} peer\" to \
         its pg_hba.conf.",
        server.name, server.owner
    );
    let Some(socket) = server.socket_login(status) else {
        let message =
            format!("PostgreSQL server {} is not listening on a Unix socket: {}", server.name, status.describe());
        return Err(Fault::new("BTN-0832", message, "Start the server, and set unix_socket_directories."));
    };
    PgSession::open_local(&socket, context.limits())
        .await
        .map_err(|error| Fault::new("BTN-0832", error.to_string(), remedy))
}

/// Builds the result data for a server whose WAL ends at the LSN `end`. A later promotion step uses this data to check
/// that no commit is lost; see [`NoDataLossProof`].
fn wal_end_json(server: &LocalPgServer, status: &LocalPgServerStatus, role: &str, end: Option<Lsn>) -> Value {
    let timeline = server.timeline(&status.control);
    json!({ "role": role, "system": status.control.system.to_string(), "timeline": timeline, "wal": end.map(|end| end.0) })
}
