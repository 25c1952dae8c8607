//! `baton ca`: the private certificate authority of an installation.
//!
//! Whoever has the authority's key can issue any identity, so it is kept on a machine without a coordinator. Nobody
//! connects to the authority. `sign`, `serve` and `replace` need the coordinators; issuing only asks them for revocations.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use baton_platform::{
    ca::{
        CA_KEY_FILE, CA_VALIDITY_DEFAULT, CERTIFICATE_VALIDITY_DEFAULT, CertificateAuthority, CreateOptions,
        IssueOptions, KEY_FILE,
    },
    clock::SystemClock,
    identity::{Identity, Name, Role},
    tls::Material,
};
use clap::{Args, Subcommand, ValueEnum};
use serde_json::json;

use self::{
    invite::Invite,
    replace::Replace,
    revocations::{AfterRevocation, alternative_names},
    sign::{Serve, Sign},
};
use super::Session;
use crate::{
    exit::Exit,
    failure::{Failure, code},
    output::time,
};
use baton_model::time::Moment;

mod invite;
mod replace;
mod revocations;
mod sign;

const DAY: Duration = Duration::from_secs(86_400);

/// The certificate authority of an installation, for a machine without a coordinator
#[derive(Debug, Args)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub struct Ca {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Make a new authority: ca.pem, which everybody trusts, and ca-key.pem, which nobody else may have
    Init {
        /// Where to
        #[arg(default_value = "ca")]
        directory: PathBuf,
        /// Shown as the issuer in every certificate
        #[arg(long, default_value = "baton")]
        name: Name,
        /// How long it can sign, in days
        #[arg(long, value_name = "DAYS", default_value_t = CA_VALIDITY_DEFAULT.as_secs() / DAY.as_secs())]
        days: u64,
    },
    #[command(flatten)]
    Make(Making),
    Invite(Invite),
    Sign(Sign),
    Serve(Serve),
    Replace(Replace),
    /// Show whose an identity directory is, and how long it is valid; or how long an authority can sign
    Show {
        directory: PathBuf,
    },
    /// The same as without this word, which messages of older versions tell people to type
    #[command(hide = true)]
    Issue {
        #[command(subcommand)]
        making: Making,
    },
}

/// Identities that an authority makes.
#[derive(Debug, Subcommand)]
enum Making {
    /// Make the identity of a coordinator
    Coordinator {
        name: Name,
        /// A DNS name or IP address under which it is called; repeat it for several
        #[arg(long = "address", value_name = "HOST", required = true)]
        addresses: Vec<String>,
        #[command(flatten)]
        issue: Issue,
    },
    /// Make the identity of a host's agent
    Agent {
        host: Name,
        #[command(flatten)]
        issue: Issue,
    },
    /// Make the identity of a person or program that operates
    Operator {
        name: Name,
        #[arg(long, value_enum)]
        role: RoleWord,
        #[command(flatten)]
        issue: Issue,
    },
}

#[derive(Debug, Args)]
struct Issue {
    /// The authority
    #[arg(long, value_name = "DIR", default_value = "ca")]
    ca: PathBuf,
    /// Where to [default: KIND-NAME, as in agent-db1]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// How long it is valid, in days
    #[arg(long, value_name = "DAYS", default_value_t = CERTIFICATE_VALIDITY_DEFAULT.as_secs() / DAY.as_secs())]
    days: u64,
    /// Renew what is there, or make it where there is nothing; running processes take it up by themselves
    #[arg(long)]
    replace: bool,
    /// Sign this certificate request (PEM) of a key that never leaves its host; only its public key is used
    #[arg(long, value_name = "FILE")]
    request: Option<PathBuf>,
    #[command(flatten)]
    revocation: AfterRevocation,
}

/// What an operator may do.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum RoleWord {
    /// Sees everything, changes nothing
    Viewer,
    /// Plans, starts and steers runs
    Operator,
    /// Approves what somebody else started
    Approver,
    /// Defines groups, and changes the cluster
    Admin,
}

impl RoleWord {
    fn role(self) -> Role {
        match self {
            RoleWord::Viewer => Role::Viewer,
            RoleWord::Operator => Role::Operator,
            RoleWord::Approver => Role::Approver,
            RoleWord::Admin => Role::Admin,
        }
    }
}

impl Ca {
    pub async fn perform(&self, session: &Session) -> Result<Exit, Failure> {
        perform(&self.verb, session).await
    }
}

async fn perform(verb: &Verb, session: &Session) -> Result<Exit, Failure> {
    match verb {
        Verb::Init { directory, name, days } => {
            let options = CreateOptions { name: name.clone(), validity: validity(*days) };
            CertificateAuthority::create(directory, &options, &SystemClock::new())?;
            tell(session, &format!("authority {name}"), directory)?;
            session.talk(format!(
                "Keep {} where no coordinator runs, and back it up.",
                directory.join(CA_KEY_FILE).display()
            ))?;
        }
        Verb::Make(making) | Verb::Issue { making } => making.perform(session).await?,
        Verb::Invite(invite) => invite.perform(session).await?,
        Verb::Sign(sign) => sign.perform(session).await?,
        Verb::Serve(serve) => serve.perform(session).await?,
        Verb::Replace(replace) => return replace.perform(session).await,
        Verb::Show { directory } => show(session, directory)?,
    }
    Ok(Exit::Done)
}

impl Making {
    async fn perform(&self, session: &Session) -> Result<(), Failure> {
        match self {
            Making::Coordinator { name, addresses, issue } => {
                issue.perform(session, Identity::Coordinator { name: name.clone() }, addresses).await
            }
            Making::Agent { host, issue } => issue.perform(session, Identity::Agent { host: host.clone() }, &[]).await,
            Making::Operator { name, role, issue } => {
                issue.perform(session, Identity::Operator { name: name.clone(), role: role.role() }, &[]).await
            }
        }
    }
}

impl Issue {
    async fn perform(&self, session: &Session, identity: Identity, addresses: &[String]) -> Result<(), Failure> {
        let authority = CertificateAuthority::open(&self.ca)?;
        let options = IssueOptions { validity: validity(self.days) };
        let out = self.out.clone().unwrap_or_else(|| format!("{}-{}", identity.kind(), identity.name()).into());
        // A certificate that cannot be read belongs to nobody, so it may be replaced as well.
        let before = Material::read_certificate(&out).ok();
        let own = before.as_ref().filter(|(before, _)| before.bearer() == identity.bearer());
        let previous = own.and_then(|(_, validity)| validity.after_revocation);
        let names = alternative_names(addresses, self.revocation.resolve(session, &identity, previous).await?);
        let clock = SystemClock::new();
        let issued = match &self.request {
            None => authority.issue(identity.clone(), &names, &options, &clock)?,
            Some(path) => {
                let request = std::fs::read_to_string(path).map_err(|error| {
                    let message = format!("cannot read {}: {error}.", path.display());
                    Failure::new(Exit::Usage, code::FILE, message, "Name a certificate request in PEM form.")
                })?;
                authority.issue_for_request(&request, identity.clone(), &names, &options, &clock)?
            }
        };
        if !self.replace {
            issued.write(&out)?;
            return tell(session, &identity.to_string(), &out);
        }
        issued.replace(&out)?;
        tell(session, &identity.to_string(), &out)?;
        match before.map(|(before, _)| before) {
            None => session.talk(format!("There was nothing to renew in {}: this identity is new.", out.display())),
            Some(before) if before != identity => session.talk(format!("{} was {before} until now.", out.display())),
            Some(_) => Ok(()),
        }
    }
}

fn validity(days: u64) -> Duration {
    Duration::from_secs(days.saturating_mul(DAY.as_secs()))
}

fn tell(session: &Session, what: &str, directory: &Path) -> Result<(), Failure> {
    let directory = directory.display();
    session.data(&json!({"identity": what, "directory": directory.to_string()}), || format!("{what} in {directory}\n"))
}

fn show(session: &Session, directory: &Path) -> Result<(), Failure> {
    // A certificate that was made for a request comes without its key, which never leaves its host.
    let has_key = [CA_KEY_FILE, KEY_FILE].iter().any(|file| directory.join(file).exists());
    let (identity, not_after_unix_s) = if directory.join(CA_KEY_FILE).exists() {
        ("authority".to_owned(), CertificateAuthority::open(directory)?.not_after_unix_s())
    } else if has_key {
        let material = Material::load(directory)?;
        (material.identity().to_string(), material.not_after_unix_s())
    } else {
        let (identity, validity) = Material::read_certificate(directory)?;
        (identity.to_string(), validity.ends_unix_s)
    };
    let until = Moment(u64::try_from(not_after_unix_s).unwrap_or_default().saturating_mul(1000));
    let valid_today = std::time::SystemTime::now() < std::time::UNIX_EPOCH + Duration::from_millis(until.0);
    let revocation = Material::read_certificate(directory).ok().and_then(|(_, validity)| validity.after_revocation);
    let mut document = json!({
        "identity": identity,
        "valid_until_unix_s": not_after_unix_s,
        "valid_today": valid_today,
        "has_key": has_key,
    });
    if let Some(id) = revocation {
        document["after_revocation"] = id.to_string().into();
    }
    session.data(&document, || {
        let after = revocation.map_or_else(String::new, |id| format!("issued after revocation {id}\n"));
        let ended = if valid_today { "" } else { " (it has ended)" };
        let key = if has_key { "" } else { "its key is not here: it stays where the certificate request was made\n" };
        format!("{identity}\nvalid until {}{ended}\n{after}{key}", time::stamp(until, &session.look.zone))
    })
}
