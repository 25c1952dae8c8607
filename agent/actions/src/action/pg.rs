//! `pg.*`: PostgreSQL's own streaming replication.
//!
//! Files and processes are read before SQL is used, because they answer when the server does not. A failed login never
//! shows whether a server takes writes. SQL goes over the server's socket, as the server's own user and without a
//! password. Polling starts at intervals of a millisecond.

use std::time::Duration;

use baton_model::{action::pg::Follow, outcome::Fault};
use serde_json::{Value, json};

use super::{Context, Perform, context::is_plain_name, sql::limits};
use crate::host::{
    postgres::{Error, Session},
    postmaster::{Look, Lsn, Server},
};

mod archive;
mod conflict;
mod follow;
mod log_end;
mod logical;
mod login;
mod promote;
mod proof;
mod ready;
mod run;
mod slots;
mod standby_end;
mod state;
mod synchronous;
mod torn_record;
mod upstream;

use proof::Proof;
pub use run::kill;

/// The longest pause between two looks.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Creates the action. Refuses a name that would break the connection string.
pub fn bind_follow(params: &Follow) -> Result<Box<dyn Perform>, Fault> {
    if is_plain_name(&params.name) {
        return Ok(Box::new(params.clone()));
    }
    let message = format!("{:?} cannot be a standby's name", params.name);
    Err(Fault::new("BTN-0498", message, "Write letters, digits, '.', '-' and '_', as in ${host.name}."))
}

/// A session over the server's socket, as its superuser.
async fn session(server: &Server, look: &Look, context: &Context) -> Result<Session, Fault> {
    let remedy = format!(
        "If {} does not answer, restart it. If it refuses the login, add \"local all {} peer\" to its pg_hba.conf.",
        server.name, server.owner
    );
    let Some(door) = server.door(look) else {
        let message = format!("{} listens on no socket: {}", server.name, look.told());
        return Err(Fault::new("BTN-0832", message, "Start it, and give it unix_socket_directories."));
    };
    Session::at(&door, &limits(context)).await.map_err(|error| Fault::new("BTN-0832", error.to_string(), remedy))
}

/// The fault for a failed statement. The server's own message gives the reason.
fn refused(error: &Error) -> Fault {
    super::sql::fault(error)
}

/// What later steps need to know about a server whose log ends at `end`: see [`Proof`].
fn end_of(server: &Server, look: &Look, role: &str, end: Option<Lsn>) -> Value {
    let timeline = server.timeline(&look.control);
    json!({ "role": role, "system": look.control.system.to_string(), "timeline": timeline, "wal": end.map(|end| end.0) })
}
