//! `baton ca invite`: prints one line with which a host requests its certificate. The certificate's key never leaves the host.

use std::{path::PathBuf, time::Duration};

use baton_platform::{
    ca::{CertificateAuthority, IssueOptions, Ledger},
    clock::SystemClock,
    identity::{Identity, Name},
};
use clap::{Args, Subcommand};
use serde_json::json;

use super::revocations::{AfterRevocation, alternative_names};
use crate::{command::Session, failure::Failure, settings::Settings, values::span};

/// Print one line with which a host or a coordinator asks for its certificate
#[derive(Debug, Args)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub struct Invite {
    #[command(subcommand)]
    whom: Whom,
}

#[derive(Debug, Subcommand)]
enum Whom {
    /// Invite a coordinator
    Coordinator {
        name: Name,
        /// A DNS name or IP address under which it is called; repeat it for several
        #[arg(long = "address", value_name = "HOST", required = true)]
        addresses: Vec<String>,
        #[command(flatten)]
        terms: Terms,
    },
    /// Invite a host's agent
    Agent {
        host: Name,
        #[command(flatten)]
        terms: Terms,
    },
}

#[derive(Debug, Args)]
struct Terms {
    /// The authority
    #[arg(long, value_name = "DIR", default_value = "ca")]
    ca: PathBuf,
    /// How long the line can be used, as in 30m or 24h
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = span)]
    valid: Duration,
    #[command(flatten)]
    revocation: AfterRevocation,
}

impl Invite {
    pub async fn perform(&self, session: &Session) -> Result<(), Failure> {
        match &self.whom {
            Whom::Coordinator { name, addresses, terms } => {
                terms.invite(session, &Identity::Coordinator { name: name.clone() }, addresses).await
            }
            Whom::Agent { host, terms } => terms.invite(session, &Identity::Agent { host: host.clone() }, &[]).await,
        }
    }
}

impl Terms {
    async fn invite(&self, session: &Session, whom: &Identity, addresses: &[String]) -> Result<(), Failure> {
        let coordinators = Settings::coordinators(&session.global)?;
        let authority = CertificateAuthority::open(&self.ca)?;
        let names = alternative_names(addresses, self.revocation.resolve(session, whom, None).await?);
        let mut ledger = Ledger::open(&self.ca)?;
        let options = IssueOptions { validity: self.valid };
        let line = authority.invite(whom, &names, &coordinators, &options, &mut ledger, &SystemClock::new())?;
        session.data(&json!({"identity": whom.to_string(), "line": *line}), || format!("{}\n", *line))?;
        session.talk(format!(
            "Whoever has this line can be {whom}, once. On that host type \"baton-{} join\" and paste it; then, here, \"baton ca sign\".",
            whom.kind()
        ))
    }
}
