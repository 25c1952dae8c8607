//! `pg.read_tls` and `pg.inherit_tls`: carry the TLS options of replication to a server that becomes a standby.
//!
//! The options travel through the coordinators. A connection to the upstream could not be verified without them.

use std::path::PathBuf;

use async_trait::async_trait;
use baton_agent_host::{
    action::{ActionContext, ActionFailure, ActionSuccess, HostAction},
    system::blocking::{self, BlockingCallHandle},
};
use baton_model::{
    action::pg::{PgInheritTlsParams, PgReadTlsParams},
    outcome::{DryRunObservation, Fault},
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::server::{
    conninfo::read_tls_options,
    tls_options::{FILE_OPTIONS, TlsOptions, find_missing, save_inherited, select},
};
use crate::{PostgreSql, postmaster::LocalPgServer};

/// The result of `pg.read_tls`.
#[derive(Debug, Serialize, Deserialize)]
struct ReplicationTls {
    options: TlsOptions,
}

fn describe(options: &TlsOptions) -> String {
    match options.is_empty() {
        true => "no TLS options".to_owned(),
        false => Vec::from_iter(options.iter().map(|(name, value)| format!("{name}={value}"))).join(" "),
    }
}

async fn read(params: &PgReadTlsParams, context: &ActionContext) -> Result<ActionSuccess, Fault> {
    let server = LocalPgServer::find(&params.server, context.lookup_timeout()).await?;
    let own = read_tls_options(&server, context).await?.unwrap_or_default();
    let options = find_missing(&TlsOptions::new(), &own);
    let summary = format!("{} passes on {}", server.name, describe(&options));
    Ok(ActionSuccess::unchanged(summary, json!(ReplicationTls { options })))
}

#[async_trait]
impl HostAction<PostgreSql> for PgReadTlsParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(DryRunObservation::InPlace { note: read(self, context).await?.summary })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        Ok(read(self, context).await?)
    }
}

pub(super) fn parse_source(source: &Value) -> Result<Option<TlsOptions>, Fault> {
    let source = Option::<ReplicationTls>::deserialize(source).map_err(|error| {
        let message = format!("the TLS options are not a result of pg.read_tls: {error}");
        Fault::new(btn::INVALID_PARAMS, message, "Register the result of pg.read_tls, and pass it.")
    })?;
    Ok(source.map(|source| select(&Vec::from_iter(source.options))))
}

/// Like `pg.follow`, takes an empty or unreadable data directory for a server without options.
async fn read_own_options(params: &PgInheritTlsParams, context: &ActionContext) -> Option<TlsOptions> {
    let read = async {
        let server = LocalPgServer::find(&params.server, context.lookup_timeout()).await?;
        read_tls_options(&server, context).await
    };
    read.await.unwrap_or_else(|fault| {
        context.output().line(format!("cannot read the server's own options: {}", fault.message));
        None
    })
}

/// libpq ignores a missing revocation list or client certificate.
pub(super) async fn check_files(options: &TlsOptions, context: &ActionContext) -> Result<(), Fault> {
    for name in FILE_OPTIONS {
        let Some(file) = options.get(name).map(PathBuf::from).filter(|file| file.is_absolute()) else { continue };
        let shown = file.display().to_string();
        let look_up = move |call: &BlockingCallHandle| call.enter(&file).and_then(|()| file.metadata());
        if let Err(error) = blocking::run_blocking_io(context.lookup_timeout(), look_up).await {
            let message = format!("replication uses the TLS option {name}={shown}, which this host cannot: {error}");
            let remedy =
                format!("Copy the file to this host, or set its own {name} in this server's primary_conninfo.");
            return Err(Fault::new(btn::PG_TLS_NOT_INHERITED, message, remedy));
        }
    }
    Ok(())
}

#[async_trait]
impl HostAction<PostgreSql> for PgInheritTlsParams {
    fn validate(&self) -> Result<(), Fault> {
        parse_source(&self.source).map(drop)
    }

    async fn observe(&self, _: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(DryRunObservation::CannotTell { why: "the TLS options are saved during the run".to_owned() })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let (name, own) = (self.server.name(), read_own_options(self, context).await);
        let Some(source) = parse_source(&self.source)? else {
            if own.is_some() {
                return Ok(ActionSuccess::unchanged(format!("{name} keeps its own TLS options"), Value::Null));
            }
            let message = format!("{name} has no primary_conninfo, and the primary's TLS options could not be read");
            let remedy = "Check that the primary's agent is connected, and start the runbook again.";
            return Err(Fault::new(btn::PG_TLS_NOT_INHERITED, message, remedy).into());
        };

        let missing = find_missing(&own.unwrap_or_default(), &source);
        check_files(&missing, context).await?;
        save_inherited(&source, context)?;
        Ok(ActionSuccess::unchanged(format!("{name} inherits {}", describe(&missing)), Value::Null))
    }

    fn repeatable_without_check(&self) -> bool {
        true
    }

    fn acts_when_in_place(&self) -> bool {
        true
    }

    fn verifies_effect(&self) -> bool {
        true
    }
}
