//! Prepares a server to run without Baton.

use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess};
use baton_model::{
    action::pg::{PgRole, PgServer},
    outcome::Fault,
    replication::{CommitQuorum, PLACEHOLDER_STANDBY},
};

use super::{promote::promote, quorum::STANDBY_NAMES};
use crate::{
    pg::{
        promote::UNSEEN_TIMELINES,
        server::find_and_inspect,
        start::{or_closed, start},
    },
    postmaster::PgServerMode,
};

/// Makes the server a primary whose commits wait for no standby, from any state.
pub async fn open_for_writes(location: &PgServer, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
    let (server, mut status) = find_and_inspect(location, context).await?;
    if !status.accepts_connections() {
        status = or_closed(start(&server, PgRole::Standby, context), &server, context).await?;
    }

    let last_timeline = server.timeline(&status.control) + UNSEEN_TIMELINES;
    promote(location, None, Some(&CommitQuorum::default()), Some(last_timeline), context).await
}

/// Reverts the settings that only a later run would have reverted. A stopped former primary will start read-only.
pub async fn release_server(location: &PgServer, is_standby: bool, context: &ActionContext) -> Result<(), Fault> {
    let (server, mut status) = find_and_inspect(location, context).await?;
    if is_standby && status.mode() == PgServerMode::Down {
        server.mark_as_standby(context.lookup_timeout()).await?;
        status = server.inspect(context.lookup_timeout()).await?;
    }

    // The list of a former primary would block its commits after a promotion by hand.
    let is_obsolete =
        |names: String| names.contains(PLACEHOLDER_STANDBY) || (status.has_standby_signal && names.starts_with("ANY "));
    if server.auto_conf_value(STANDBY_NAMES).is_some_and(is_obsolete) {
        server.write_settings(&status, &[(STANDBY_NAMES, "")])?;
    }
    server.enable_restore_command(&status)
}
