//! `baton ca replace`: a new authority takes the place of an old one, and nobody is cut off meanwhile.
//!
//! First everybody learns to trust both. Then agents get certificates of the new authority, and at the end coordinators,
//! which everybody calls. Each call does what can be done now, so it can be repeated and interrupted.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use baton_model::view::{ClusterView, HostView};
use baton_platform::{
    ca::{CERTIFICATE_VALIDITY_DEFAULT, CertificateAuthority, CreateOptions, Standing, Succession},
    clock::SystemClock,
    identity::{Identity, Validity, read_certificate},
    tls::Material,
};
use baton_proto::v1::{CertificateRequest, SignRequest, certificates_client::CertificatesClient};
use clap::Args;
use serde::Serialize;
use tokio::time::timeout;

use super::{revocations::alternative_names, sign::round};
use crate::{
    client::{Client, Verdict, judge},
    command::Session,
    exit::Exit,
    failure::{Failure, code},
};

/// A certificate that ends within this time is renewed at once. For a short-lived one that is the last quarter.
const SOON: Duration = Duration::from_secs(21 * 86_400);

/// Let a new authority take the place of an old one, in steps that can be repeated
#[derive(Debug, Args)]
pub struct Replace {
    /// The old authority
    old: PathBuf,
    /// The new one; it is made if it is not there
    new: PathBuf,
    /// The last step: nobody trusts the old authority any more
    #[arg(long)]
    finish: bool,
    /// Finish although some have no new certificate: they have to be invited again
    #[arg(long, requires = "finish")]
    anyway: bool,
}

/// Who may have a certificate of the new authority now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turn {
    /// Some coordinator would not accept it yet.
    Nobody,
    /// Coordinators accept it, but not everybody accepts a coordinator that has one.
    Agents,
    Everybody,
}

impl Turn {
    /// Without a succession, or after it, everybody gets what they ask for.
    pub async fn now(client: &Client, succession: Option<&Succession>) -> Result<Self, Failure> {
        match succession.filter(|succession| !succession.is_over()) {
            Some(succession) => Ok(Progress::ask(client, succession).await?.turn()),
            None => Ok(Turn::Everybody),
        }
    }

    pub fn is_of(self, request: &CertificateRequest) -> bool {
        let shown = read_certificate(&request.certificate);
        let is_urgent = shown.as_ref().is_ok_and(|(whose, validity)| is_urgent(whose, *validity));
        match self {
            Turn::Nobody => is_urgent,
            Turn::Agents => is_urgent || !matches!(shown, Ok((Identity::Coordinator { .. }, _))),
            Turn::Everybody => true,
        }
    }
}

/// Whether somebody has no certificate without a new one, now or soon. That is worse than one that not everybody accepts.
/// And a lost coordinator, for which the others wait, is replaced by one that is invited.
fn is_urgent(whose: &Identity, validity: Validity) -> bool {
    let lasts = validity.ends_unix_s.saturating_sub(validity.begins_unix_s);
    let soon = SOON.min(Duration::from_secs(lasts.unsigned_abs() / 4));
    matches!(whose, Identity::Invited { .. }) || !validity.holds_at(SystemTime::now() + soon)
}

/// How far everybody has followed the new authority.
#[derive(Debug, Serialize)]
struct Progress {
    /// As in `agent/db1`; none for whom no coordinator has heard.
    standings: BTreeMap<String, Option<Standing>>,
    finished: bool,
}

impl Progress {
    /// Tells every coordinator of the succession, and asks who trusts which authorities.
    async fn ask(client: &Client, succession: &Succession) -> Result<Self, Failure> {
        let mut asking = client.clone();
        let cluster: ClusterView = asking.list("members", "").await?;
        let hosts: Vec<HostView> = asking.list("hosts", "").await?;
        let coordinators = cluster.members.iter().map(|member| format!("coordinator/{}", member.name));
        let names = coordinators.chain(hosts.iter().map(|host| format!("agent/{}", host.name)));
        let mut standings: BTreeMap<String, Option<Standing>> = names.map(|name| (name, None)).collect();
        for (_, channel) in client.each() {
            let question =
                SignRequest { succession: succession.to_json().into(), survey: true, ..SignRequest::default() };
            let reply = match timeout(client.timeout(), CertificatesClient::new(channel).sign(question)).await {
                Ok(Ok(reply)) => reply.into_inner(),
                Ok(Err(status)) => match judge(&status) {
                    Verdict::Final(failure) => return Err(failure),
                    Verdict::Follow(_) | Verdict::Elsewhere { .. } => continue,
                },
                Err(_) => continue,
            };
            for trust in reply.trust {
                let name = trust.identity.strip_prefix("baton://").unwrap_or_default();
                if let Some(known) = standings.get_mut(name) {
                    // Another coordinator may have heard less.
                    *known = (*known).max(Some(succession.standing(&trust.authorities)));
                }
            }
        }
        Ok(Self { standings, finished: succession.is_over() })
    }

    /// Those whose standing is as given.
    fn of(&self, is_one: impl Fn(&str, Option<Standing>) -> bool) -> Vec<&str> {
        let ones = self.standings.iter().filter(|(name, standing)| is_one(name, **standing));
        ones.map(|(name, _)| name.as_str()).collect()
    }

    fn turn(&self) -> Turn {
        let unready = self.of(|name, standing| is_coordinator(name) && standing < Some(Standing::Both));
        if unready.is_empty() { Turn::Agents } else { Turn::Nobody }
    }

    /// Those who would be cut off if the old authority ended now.
    fn late(&self) -> Vec<&str> {
        self.of(|name, standing| standing < Some(if is_coordinator(name) { Standing::Both } else { Standing::New }))
    }

    /// Whether most coordinators would go on without the old authority.
    fn has_majority(&self) -> bool {
        let ready = self.of(|name, standing| is_coordinator(name) && standing >= Some(Standing::Both)).len();
        ready * 2 > self.of(|name, _| is_coordinator(name)).len()
    }

    fn told(&self) -> String {
        let parts = [
            (Some(Standing::New), "with a certificate of the new authority"),
            (Some(Standing::Both), "trust both authorities"),
            (Some(Standing::Old), "trust only the old one"),
            (None, "not heard"),
        ];
        let told = parts.into_iter().filter_map(|(wanted, what)| {
            let names = self.of(|_, standing| standing == wanted);
            (!names.is_empty()).then(|| format!("{what}: {}\n", names.join(", ")))
        });
        told.collect()
    }
}

fn is_coordinator(name: &str) -> bool {
    name.starts_with("coordinator/")
}

impl Replace {
    pub async fn perform(&self, session: &Session) -> Result<Exit, Failure> {
        let identity = session.settings()?.identity;
        let options = CreateOptions::named("baton".parse().expect("it is a name"));
        let mut succession = Succession::begin(&self.old, &self.new, &options, &SystemClock::new())?;
        succession.follow(&identity)?;
        let client = session.client()?;
        let mut progress = Progress::ask(&client, &succession).await?;
        let mut turn = if succession.is_over() { Turn::Everybody } else { progress.turn() };
        if self.finish && !succession.is_over() {
            self.may_finish(&progress)?;
            turn = Turn::Everybody;
            let is_both = |standing: Option<Standing>| standing == Some(Standing::Both);
            if progress.of(|name, standing| is_coordinator(name) && is_both(standing)).is_empty() {
                succession.end(&self.new)?;
                progress = Progress::ask(&client, &succession).await?;
            }
        }
        let signed = round(&client, &self.new, CERTIFICATE_VALIDITY_DEFAULT, Some(&succession), turn).await?;
        follow(&identity, &self.new, CERTIFICATE_VALIDITY_DEFAULT, &succession, turn)?;
        session.data(&progress, || progress.told())?;
        signed.iter().try_for_each(|one| session.talk(one.told().trim_end()))?;
        let (exit, next) = self.next(&progress);
        session.talk(next)?;
        Ok(exit)
    }

    fn may_finish(&self, progress: &Progress) -> Result<(), Failure> {
        let late = progress.late();
        if late.is_empty() {
            return Ok(());
        }
        if self.anyway {
            return if progress.has_majority() { Ok(()) } else { Err(too_early()) };
        }
        Err(Failure::new(
            Exit::Refused,
            code::OLD_AUTHORITY,
            format!("without the old authority these would be cut off: {}.", late.join(", ")),
            "See that they run, in this version, and repeat the command without --finish until they have followed. With \
             --anyway they are left behind, and have to be invited again.",
        ))
    }

    /// What there is to do now.
    fn next(&self, progress: &Progress) -> (Exit, String) {
        let new = self.new.display();
        if progress.finished {
            let done = "The old authority is trusted no more, within minutes everywhere. Its directory can be deleted.";
            return (Exit::Done, done.to_owned());
        }
        if self.finish {
            return (Exit::Waiting, "Coordinators get their certificates now. Repeat this in a minute.".to_owned());
        }
        if !progress.late().is_empty() {
            let next = "Repeat this: coordinators and hosts hear of the new authority within five minutes, and then ask for \
                        certificates.";
            return (Exit::Waiting, next.to_owned());
        }
        let next = format!(
            "Every host is ready. Make a new identity for each operator: \"baton ca operator NAME --role ROLE --ca {new} --replace\". \
             Then repeat this with --finish."
        );
        (Exit::Done, next)
    }
}

fn too_early() -> Failure {
    Failure::new(
        Exit::Refused,
        code::OLD_AUTHORITY,
        "most coordinators do not trust the new authority yet, and without them everybody would be cut off.",
        "Repeat the command without --finish until they do.",
    )
}

/// Lets the identity with which a command asks follow the new authority. It has no process that would do that.
pub fn follow(
    identity: &Path,
    ca: &Path,
    validity: Duration,
    succession: &Succession,
    turn: Turn,
) -> Result<(), Failure> {
    succession.follow(identity)?;
    let material = Material::load(identity)?;
    if turn != Turn::Nobody && succession.standing(material.authorities()) != Standing::New {
        let (authority, clock) = (CertificateAuthority::open(ca)?, SystemClock::new());
        let options = authority.options_within(validity, &clock);
        let names = alternative_names(&[], material.validity().after_revocation);
        authority.issue(material.identity().clone(), &names, &options, &clock)?.replace(identity)?;
    }
    Ok(())
}
