//! The `mysql.*` actions, for MariaDB and MySQL. They read a server's state, and `baton_model::database::mysql` decides.

use std::time::Duration;

use baton_model::outcome::{DryRunObservation, Fault};

mod admin_privilege;
mod admin_writes;
mod catalog;
mod catch_up;
mod channel;
mod client;
mod endpoints;
mod events;
mod follow;
mod memory_tables;
mod own_address;
mod probe;
mod promote;
mod rejoin;
mod semi_sync;
mod state;
mod stop;

pub use endpoints::{check_readable, check_writable};
pub use probe::probe;
pub use stop::{accepts_writes, kill};

/// The `Owner` of this crate's actions.
pub struct MySql;

/// Each poll starts a client.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);

fn unexpected_state(message: String, remedy: &str) -> Fault {
    Fault::new(btn::MYSQL_UNEXPECTED_STATE, message, remedy)
}

/// The dry run of an action whose work depends on the earlier steps.
fn not_previewed(work: &str) -> Result<DryRunObservation, Fault> {
    Ok(DryRunObservation::CannotTell { why: format!("{work}, which depends on the state during the run") })
}

/// The methods of an action that reads the server itself before and after its change, and is safe to repeat.
macro_rules! self_verifying {
    () => {
        fn repeatable_without_check(&self) -> bool {
            true
        }

        fn acts_when_in_place(&self) -> bool {
            true
        }

        fn verifies_effect(&self) -> bool {
            true
        }
    };
}

use self_verifying;
