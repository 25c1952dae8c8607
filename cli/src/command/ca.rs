//! `baton ca`: the installation's private certificate authority (CA).
//!
//! The CA key can issue a certificate for any identity, so it belongs on a machine without a coordinator. The CA
//! accepts no network connections. The `sign`, `serve` and `replace` subcommands need the coordinators. The subcommands
//! that issue a certificate contact them only to look up revocations.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use baton_platform::{
    ca::{
        CA_KEY_FILE, CA_VALIDITY_DEFAULT, CERTIFICATE_VALIDITY_DEFAULT, CaOptions, CertificateAuthority,
        CertificateOptions, KEY_FILE,
    },
    clock::SystemClock,
    identity::{Identity, IdentityName, OperatorRole},
    tls::TlsMaterial,
};
use clap::{Args, Subcommand, ValueEnum};
use serde_json::json;

use self::{
    invite::CaInviteArgs,
    replace::RotateCaArgs,
    revocations::{AfterRevocationArgs, AlternativeNames, IssuePurpose},
    sign::{CaServeArgs, CaSignArgs},
};
use super::CliSession;
use crate::{exit::CliExitStatus, failure::CliError, output::time};
use baton_model::time::Moment;

mod invite;
mod replace;
mod revocations;
mod sign;

const DAY: Duration = Duration::from_secs(86_400);

/// Manage the certificate authority (CA) and issue certificates
///
/// Use these commands on a machine that does not run a coordinator.
#[derive(Debug, Args)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub struct CaArgs {
    #[command(subcommand)]
    verb: CaCommand,
}

#[derive(Debug, Subcommand)]
enum CaCommand {
    /// Create a new CA
    ///
    /// Writes the CA certificate ca.pem, which every host trusts, and the CA key ca-key.pem, which must stay secret.
    Init {
        /// The output directory
        #[arg(default_value = "ca")]
        directory: PathBuf,
        /// The issuer name in every certificate
        #[arg(long, default_value = "baton")]
        name: IdentityName,
        /// The CA's validity period, in days
        #[arg(long, value_name = "DAYS", default_value_t = CA_VALIDITY_DEFAULT.as_secs() / DAY.as_secs())]
        days: u64,
    },
    #[command(flatten)]
    Make(IssueCertificateCommand),
    Invite(CaInviteArgs),
    Sign(CaSignArgs),
    Serve(CaServeArgs),
    Replace(RotateCaArgs),
    /// Show the identity and expiry date of a certificate or CA directory
    Show {
        directory: PathBuf,
    },
}

/// The kinds of certificate that the CA issues.
#[derive(Debug, Subcommand)]
enum IssueCertificateCommand {
    /// Issue a certificate for a coordinator
    Coordinator {
        name: IdentityName,
        /// A DNS name or IP address of the coordinator; can be repeated
        #[arg(long = "address", value_name = "HOST", required = true)]
        addresses: Vec<String>,
        #[command(flatten)]
        issue: IssueCertificateArgs,
    },
    /// Issue a certificate for a host's agent
    Agent {
        host: IdentityName,
        #[command(flatten)]
        issue: IssueCertificateArgs,
    },
    /// Issue a certificate for an operator or a script
    Operator {
        name: IdentityName,
        #[arg(long, value_enum)]
        role: OperatorRoleArg,
        #[command(flatten)]
        issue: IssueCertificateArgs,
    },
}

#[derive(Debug, Args)]
struct IssueCertificateArgs {
    /// The CA directory
    #[arg(long, value_name = "DIR", default_value = "ca")]
    ca: PathBuf,
    /// The output directory [default: KIND-NAME, such as agent-db1]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// The validity period, in days
    #[arg(long, value_name = "DAYS", default_value_t = CERTIFICATE_VALIDITY_DEFAULT.as_secs() / DAY.as_secs())]
    days: u64,
    /// Replace an existing certificate, if any; running processes reload it automatically
    #[arg(long)]
    replace: bool,
    /// Sign this certificate signing request (PEM), so that the private key stays on its host; only its public key is
    /// used
    #[arg(long, value_name = "FILE")]
    request: Option<PathBuf>,
    #[command(flatten)]
    revocation: AfterRevocationArgs,
}

/// An operator's role.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum OperatorRoleArg {
    /// Has read-only access
    Viewer,
    /// Can plan, start and control runs
    Operator,
    /// Can approve runs that others started
    Approver,
    /// Can define groups and change the cluster
    Admin,
}

impl OperatorRoleArg {
    fn role(self) -> OperatorRole {
        match self {
            OperatorRoleArg::Viewer => OperatorRole::Viewer,
            OperatorRoleArg::Operator => OperatorRole::Operator,
            OperatorRoleArg::Approver => OperatorRole::Approver,
            OperatorRoleArg::Admin => OperatorRole::Admin,
        }
    }
}

impl CaArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        perform(&self.verb, session).await
    }
}

async fn perform(verb: &CaCommand, session: &CliSession) -> Result<CliExitStatus, CliError> {
    match verb {
        CaCommand::Init { directory, name, days } => {
            let options = CaOptions { name: name.clone(), validity: validity(*days) };
            CertificateAuthority::create(directory, &options, &SystemClock::new())?;
            print_issued(session, &format!("authority {name}"), directory)?;
            session.print_message(format!(
                "Keep {} on a machine without a coordinator, and back it up.",
                directory.join(CA_KEY_FILE).display()
            ))?;
        }
        CaCommand::Make(command) => command.perform(session).await?,
        CaCommand::Invite(invite) => invite.perform(session).await?,
        CaCommand::Sign(sign) => sign.perform(session).await?,
        CaCommand::Serve(serve) => serve.perform(session).await?,
        CaCommand::Replace(replace) => return replace.perform(session).await,
        CaCommand::Show { directory } => show(session, directory)?,
    }
    Ok(CliExitStatus::Done)
}

impl IssueCertificateCommand {
    async fn perform(&self, session: &CliSession) -> Result<(), CliError> {
        match self {
            IssueCertificateCommand::Coordinator { name, addresses, issue } => {
                issue.perform(session, Identity::Coordinator { name: name.clone() }, addresses).await
            }
            IssueCertificateCommand::Agent { host, issue } => {
                issue.perform(session, Identity::Agent { host: host.clone() }, &[]).await
            }
            IssueCertificateCommand::Operator { name, role, issue } => {
                issue.perform(session, Identity::Operator { name: name.clone(), role: role.role() }, &[]).await
            }
        }
    }
}

impl IssueCertificateArgs {
    async fn perform(&self, session: &CliSession, identity: Identity, addresses: &[String]) -> Result<(), CliError> {
        let ca = CertificateAuthority::open(&self.ca)?;
        let options = CertificateOptions { validity: validity(self.days) };
        let out = self.out.clone().unwrap_or_else(|| format!("{}-{}", identity.kind(), identity.name()).into());
        // If the output directory holds a certificate that cannot be read, treat it as absent, so that it can be
        // replaced.
        let before = TlsMaterial::read_certificate(&out).ok();
        let own = before.as_ref().filter(|(before, _)| before.subject() == identity.subject());
        let previous = own.and_then(|(_, validity)| validity.after_revocation);
        let purpose = if self.replace { IssuePurpose::Replacement(previous) } else { IssuePurpose::First };
        let AlternativeNames { names, warning } =
            self.revocation.alternative_names(session, &identity, addresses, purpose).await;
        let clock = SystemClock::new();
        let issued = match &self.request {
            None => ca.issue(identity.clone(), &names, &options, &clock)?,
            Some(path) => {
                let request = std::fs::read_to_string(path).map_err(|error| {
                    let message = format!("cannot read the certificate signing request {}: {error}.", path.display());
                    CliError::new(
                        CliExitStatus::Usage,
                        btn::LOCAL_FILE_UNUSABLE,
                        message,
                        "Specify a certificate signing request in PEM format.",
                    )
                })?;
                ca.issue_for_request(&request, identity.clone(), &names, &options, &clock)?
            }
        };
        if !self.replace {
            issued.write(&out)?;
            print_issued(session, &identity.to_string(), &out)?;
            return warning.map_or(Ok(()), |warning| session.print_message(warning));
        }
        issued.replace(&out)?;
        print_issued(session, &identity.to_string(), &out)?;
        match before.map(|(before, _)| before) {
            None => session.print_message(format!(
                "{} had no certificate to renew, so a new identity was created.",
                out.display()
            )),
            Some(before) if before != identity => {
                session.print_message(format!("{} previously held the identity {before}.", out.display()))
            }
            Some(_) => Ok(()),
        }
    }
}

fn validity(days: u64) -> Duration {
    Duration::from_secs(days.saturating_mul(DAY.as_secs()))
}

fn print_issued(session: &CliSession, identity: &str, directory: &Path) -> Result<(), CliError> {
    let directory = directory.display();
    session.print_result(&json!({"identity": identity, "directory": directory.to_string()}), || {
        format!("{identity} in {directory}\n")
    })
}

fn show(session: &CliSession, directory: &Path) -> Result<(), CliError> {
    // The directory may have no private key: a certificate issued from a signing request leaves the key on the
    // requesting host.
    let has_key = [CA_KEY_FILE, KEY_FILE].iter().any(|file| directory.join(file).exists());
    let (identity, not_after_unix_s) = if directory.join(CA_KEY_FILE).exists() {
        ("authority".to_owned(), CertificateAuthority::open(directory)?.not_after_unix_s())
    } else if has_key {
        let material = TlsMaterial::load(directory)?;
        (material.identity().to_string(), material.not_after_unix_s())
    } else {
        let (identity, validity) = TlsMaterial::read_certificate(directory)?;
        (identity.to_string(), validity.ends_unix_s)
    };
    let until = Moment(u64::try_from(not_after_unix_s).unwrap_or_default().saturating_mul(1000));
    let valid_today = std::time::SystemTime::now() < std::time::UNIX_EPOCH + Duration::from_millis(until.0);
    let revocation = TlsMaterial::read_certificate(directory).ok().and_then(|(_, validity)| validity.after_revocation);
    let mut document = json!({
        "identity": identity,
        "valid_until_unix_s": not_after_unix_s,
        "valid_today": valid_today,
        "has_key": has_key,
    });
    if let Some(id) = revocation {
        document["after_revocation"] = id.to_string().into();
    }
    session.print_result(&document, || {
        let after = revocation.map_or_else(String::new, |id| format!("issued after revocation {id}\n"));
        let ended = if valid_today { "" } else { " (expired)" };
        let key =
            if has_key { "" } else { "no private key here: it is on the host that created the signing request\n" };
        format!("{identity}\nvalid until {}{ended}\n{after}{key}", time::format_datetime(until, &session.style.zone))
    })
}
