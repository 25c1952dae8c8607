//! Lends a primary's long-lived session to the agent's other work, while clients have taken every connection slot or
//! the server's socket is missing.
//!
//! Commits that wait for a lost standby soon take every slot, and only a new synchronous setting releases them.

use std::{collections::BTreeMap, path::PathBuf};

use baton_agent_host::action::ActionContext;
use parking_lot::Mutex;

use crate::{postgres::PgSession, postmaster::LocalPgServer};

/// The sessions by data directory.
static RESERVED: Mutex<BTreeMap<PathBuf, PgSession>> = Mutex::new(BTreeMap::new());

/// Offers a session to [`borrow`] until it is dropped.
pub struct SessionReservation(PathBuf);

impl SessionReservation {
    pub fn new(server: &LocalPgServer, session: &PgSession, context: &ActionContext) -> Self {
        RESERVED.lock().insert(server.data.clone(), session.share(context.limits()));
        Self(server.data.clone())
    }
}

impl Drop for SessionReservation {
    fn drop(&mut self) {
        RESERVED.lock().remove(&self.0);
    }
}

pub(super) fn borrow(server: &LocalPgServer, context: &ActionContext) -> Option<PgSession> {
    RESERVED.lock().get(&server.data).map(|session| session.share(context.limits()))
}
