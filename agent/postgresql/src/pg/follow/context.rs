//! What the parts of `pg.follow` share.

use std::{
    io,
    path::{Path, PathBuf},
};

use baton_agent_host::action::ActionContext;
use baton_model::{action::pg::PgFollowParams, outcome::Fault};

use crate::{pg::server::upstream::UpstreamClient, postmaster::LocalPgServer};

/// A local PostgreSQL server, together with the upstream server from which `pg.follow` should make it replicate.
pub(super) struct PgFollowContext<'a> {
    pub params: &'a PgFollowParams,
    pub upstream: UpstreamClient<'a>,
    pub server: &'a LocalPgServer,
    pub context: &'a ActionContext,
}

impl<'a> PgFollowContext<'a> {
    pub async fn new(
        params: &'a PgFollowParams,
        server: &'a LocalPgServer,
        context: &'a ActionContext,
    ) -> Result<Self, Fault> {
        Ok(Self { params, upstream: UpstreamClient::new(server, &params.upstream, context).await?, server, context })
    }

    pub fn address(&self) -> String {
        format!("{}:{}", self.params.upstream.host, self.params.upstream.port)
    }
}

pub(super) async fn find_server(params: &PgFollowParams, context: &ActionContext) -> Result<LocalPgServer, Fault> {
    Ok(with_bin_dir(LocalPgServer::find(&params.server, context.lookup_timeout()).await?, params))
}

pub(super) fn with_bin_dir(mut server: LocalPgServer, params: &PgFollowParams) -> LocalPgServer {
    server.bin_dir = params.bin_dir.as_ref().map(PathBuf::from).or(server.bin_dir);
    server
}

pub(super) fn path_text(path: &Path) -> String {
    path.display().to_string()
}

pub(super) fn file_error(path: &Path, error: &io::Error) -> Fault {
    let message = format!("cannot create, move or remove {}: {error}", path.display());
    Fault::new(btn::PG_DATA_NOT_REPLACED, message, "Fix the problem on the host, then retry the step.")
}
