//! `baton ca invite`: prints a join token with which a host requests its certificate. The private key never leaves the
//! host.

use std::{path::PathBuf, time::Duration};

use baton_platform::{
    ca::{CaLedger, CertificateAuthority, CertificateOptions},
    clock::SystemClock,
    identity::{Identity, IdentityName},
};
use clap::{Args, Subcommand};
use serde_json::json;

use super::revocations::{AfterRevocationArgs, AlternativeNames, IssuePurpose};
use crate::{command::CliSession, failure::CliError, settings::CoordinatorConnectionSettings, values::parse_duration};

/// Print a one-time join token for a host or coordinator
///
/// The host uses the token to request its certificate.
#[derive(Debug, Args)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub struct CaInviteArgs {
    #[command(subcommand)]
    whom: CaInviteTarget,
}

#[derive(Debug, Subcommand)]
enum CaInviteTarget {
    /// Invite a coordinator
    Coordinator {
        name: IdentityName,
        /// A DNS name or IP address of the coordinator; can be repeated
        #[arg(long = "address", value_name = "HOST", required = true)]
        addresses: Vec<String>,
        #[command(flatten)]
        terms: CaInviteOptions,
    },
    /// Invite a host's agent
    Agent {
        host: IdentityName,
        #[command(flatten)]
        terms: CaInviteOptions,
    },
}

#[derive(Debug, Args)]
struct CaInviteOptions {
    /// The CA directory
    #[arg(long, value_name = "DIR", default_value = "ca")]
    ca: PathBuf,
    /// How long the token is valid, such as 30m or 24h
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_duration)]
    valid: Duration,
    #[command(flatten)]
    revocation: AfterRevocationArgs,
}

impl CaInviteArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<(), CliError> {
        match &self.whom {
            CaInviteTarget::Coordinator { name, addresses, terms } => {
                terms.invite(session, &Identity::Coordinator { name: name.clone() }, addresses).await
            }
            CaInviteTarget::Agent { host, terms } => {
                terms.invite(session, &Identity::Agent { host: host.clone() }, &[]).await
            }
        }
    }
}

impl CaInviteOptions {
    async fn invite(&self, session: &CliSession, identity: &Identity, addresses: &[String]) -> Result<(), CliError> {
        let coordinators = CoordinatorConnectionSettings::coordinators(&session.global)?;
        let ca = CertificateAuthority::open(&self.ca)?;
        let AlternativeNames { names, warning } =
            self.revocation.alternative_names(session, identity, addresses, IssuePurpose::Invitation).await;
        let mut ledger = CaLedger::open(&self.ca)?;
        let options = CertificateOptions { validity: self.valid };
        let token = ca.invite(identity, &names, &coordinators, &options, &mut ledger, &SystemClock::new())?;
        session.print_result(&json!({"identity": identity.to_string(), "line": *token}), || format!("{}\n", *token))?;
        warning.map_or(Ok(()), |warning| session.print_message(warning))?;
        session.print_message(format!(
            "Keep this token secret: it can be used once to enroll as {identity}. On that host, run \"baton-{} \
             join\" and paste it. Then run \"baton ca sign\" here.",
            identity.kind()
        ))
    }
}
