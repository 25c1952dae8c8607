//! How a process gets its first certificate, and renews it. It asks the coordinators, which keep the request until the
//! authority's machine fetches it.
//!
//! A certificate is written only if it fits the key that was made here.

use std::io::{self, BufRead, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use baton_proto::v1::{AskReply, AskRequest, certificates_client::CertificatesClient};
use futures::future::join_all;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::address::Address;
use crate::ca::{CERTIFICATE_FILE, CaError, Invitation, Issued, Standing, Succession, Wish, forget_older_key};
use crate::dial::TcpDial;
use crate::identity::{Identity, Validity, shown, unix_s};
use crate::tls::{ConnectOptions, Connector, Credentials, Material, ReloadableTls};

/// How long one coordinator may take.
const PATIENCE: Duration = Duration::from_secs(5);
/// The interval between two requests while a person waits at a terminal.
const JOIN_EVERY: Duration = Duration::from_secs(1);
/// The interval at which a process asks for the certificate that it needs, and whether there is a new authority.
pub const RENEW_EVERY: Duration = Duration::from_secs(300);
/// The time before the first question. Most programs that end soon need none.
const FIRST: Duration = Duration::from_secs(10);
/// The longest interval while one authority takes the place of another.
const FOLLOW_EVERY: Duration = Duration::from_secs(60);
/// The time between a change here and the question that tells coordinators of it.
const AGAIN: Duration = Duration::from_secs(1);

/// Who has a certificate now.
#[derive(Debug)]
pub struct Joined {
    /// As the certificate names it.
    pub identity: Identity,
    /// As the invitation lists them.
    pub coordinators: Vec<Address>,
}

/// The outcome of a certificate request.
enum Asked {
    Signed(Issued),
    /// The authority's reason, with a code.
    Refused(String),
    /// The authority has not answered yet.
    Waits,
    /// No coordinator took the request: each one's reason.
    Unheard(String),
}

/// The invitation from the command line. Without it, it is read from standard input, where terminals and chats may
/// have broken it into lines.
pub fn line(typed: Option<String>) -> io::Result<String> {
    if let Some(line) = typed.filter(|line| line != "-") {
        return Ok(line);
    }
    let input = io::stdin();
    let is_terminal = input.is_terminal();
    let tell = |what: &str| {
        if is_terminal {
            eprintln!("{what}");
        }
    };
    tell("Paste the invitation, and press Enter:");
    pasted(&mut input.lock(), || tell("It is not whole yet. Paste the rest, or press Enter if there is none:"))
}

/// Reads an invitation to its end. An empty line ends one that has lost a part. `ask` is called before each line that is read
/// because something is missing.
pub fn pasted(input: &mut impl BufRead, mut ask: impl FnMut()) -> io::Result<String> {
    let mut text = String::new();
    while !text.contains('@') && input.read_line(&mut text)? > 0 {}
    // The coordinators' addresses follow the `@`, and may be broken into lines too.
    while Invitation::read(&text).is_err() {
        ask();
        let known = text.len();
        if input.read_line(&mut text)? == 0 || text[known..].trim().is_empty() {
            break;
        }
    }
    Ok(text)
}

/// The identity directory of a program that has no configuration file yet: `identity` beside that file, or `KIND-identity`
/// where a program of another kind on the same host has the first one.
pub fn place(config: &Path, kind: &str) -> PathBuf {
    let usual = config.with_file_name("identity");
    match Material::read_certificate(&usual) {
        Ok((known, _)) if known.kind() != kind => config.with_file_name(format!("{kind}-identity")),
        _ => usual,
    }
}

/// Makes a key in the identity directory and requests its certificate until the invitation expires. A second call with the
/// same line continues the first one. `kind` is that of the program that joins. `tell` is called with what it waits for.
pub async fn join(line: &str, kind: &str, directory: &Path, mut tell: impl FnMut(&str)) -> Result<Joined, CaError> {
    let Invitation { coordinators, credentials } = Invitation::read(line)?;
    let invitation = Material::of(&credentials)?;
    let whom = match invitation.identity().clone() {
        Identity::Invited { whom } if whom.kind() == kind => *whom,
        other => return Err(CaError::Invitation(format!("it is {other}"))),
    };
    match Material::read_certificate(directory) {
        Ok((known, _)) if known != whom => return Err(CaError::Exists(directory.join(CERTIFICATE_FILE))),
        // The certificate is newer than the invitation, so an earlier call has finished the work.
        Ok((_, validity))
            if validity.begins_unix_s >= invitation.validity().begins_unix_s
                && validity.after_revocation == invitation.validity().after_revocation =>
        {
            Material::load(directory)?;
            return Ok(Joined { identity: whom, coordinators });
        }
        _ => {}
    }
    forget_older_key(directory, invitation.validity().begins_unix_s)?;
    let wish = Wish::new(&credentials, directory)?;
    let tls = ReloadableTls::fixed(invitation);
    let connector = Connector::new(Arc::new(TcpDial), tls.clone(), ConnectOptions::default());
    let mut told = String::new();
    while tls.material().valid_at(SystemTime::now()) {
        let waits = match ask(&connector, &coordinators, Some(&wish), tls.material().authorities()).await.0 {
            Asked::Signed(issued) => {
                issued.renew(directory)?;
                return Ok(Joined { identity: whom, coordinators });
            }
            Asked::Refused(why) => return Err(CaError::Refused(why)),
            Asked::Waits => "it waits for the authority: run \"baton ca sign\" on its machine".to_owned(),
            Asked::Unheard(why) => format!("no coordinator takes the request, and it is tried again: {why}"),
        };
        if waits != told {
            tell(&waits);
            told = waits;
        }
        sleep(JOIN_EVERY).await;
    }
    let (Validity { begins_unix_s, ends_unix_s, .. }, now) = (tls.material().validity(), unix_s(SystemTime::now()));
    Err(CaError::Outdated { begins: shown(begins_unix_s), ends: shown(ends_unix_s), now: shown(now) })
}

/// Renews the certificate after a third of its validity, and follows a new authority, until the token is cancelled. If
/// nobody signs, the current certificate stays valid to its end. `connector` uses this same identity; `coordinators`
/// returns their current addresses.
pub async fn keep(
    tls: Arc<ReloadableTls>,
    connector: Connector,
    coordinators: impl Fn() -> Vec<Address>,
    every: Duration,
    stop: CancellationToken,
) {
    let (mut open, mut told, mut pause) = (Open::default(), String::new(), FIRST.min(every));
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(pause) => {}
        }
        pause = match renew(&tls, &connector, &coordinators(), &mut open).await {
            Ok(true) => AGAIN,
            // Others wait for this process, and it waits for them.
            Ok(false) if open.concerns(tls.material().authorities()) => (pause * 2).min(FOLLOW_EVERY),
            Ok(false) => every,
            Err(error) => {
                let why = error.to_string();
                // Logged once, because a directory that cannot be written stays so.
                if why != told {
                    tracing::warn!("the certificate does not renew itself, and is good to its end: {why}");
                    told = why;
                }
                open.waiting = None;
                every
            }
        };
        pause = pause.min(every);
    }
}

/// What waits for the authority.
#[derive(Default)]
struct Open {
    /// The request that was made. It is repeated until it has its answer, which fits no other request.
    waiting: Option<Wish>,
    /// The new authorities that coordinators last spoke of.
    successions: Vec<Succession>,
}

impl Open {
    fn concerns(&self, authorities: &[String]) -> bool {
        self.successions.iter().any(|succession| succession.concerns(authorities))
    }

    /// The authority whose certificate is to take the place of the present one, although that is valid.
    fn successor(&self, authorities: &[String]) -> Option<String> {
        let next = self.successions.iter().find(|succession| succession.standing(authorities) == Standing::Both);
        next.map(Succession::successor)
    }
}

/// Asks once. Returns whether this process has another certificate now, or trusts other authorities.
async fn renew(
    tls: &ReloadableTls,
    connector: &Connector,
    coordinators: &[Address],
    open: &mut Open,
) -> Result<bool, CaError> {
    let material = tls.material();
    let successor = open.successor(material.authorities());
    if successor.is_none() && !material.is_due(SystemTime::now()) {
        open.waiting = None;
    } else if open.waiting.is_none() {
        let directory = tls.directory().to_owned();
        let wish = aside(move || Wish::new(&Credentials::read(&directory)?, &directory)).await?;
        open.waiting = Some(wish.signed_by(successor));
    }
    let (asked, successions) = ask(connector, coordinators, open.waiting.as_ref(), material.authorities()).await;
    if !successions.is_empty() {
        open.successions = successions;
    }
    if open.concerns(material.authorities()) {
        let (directory, successions) = (tls.directory().to_owned(), open.successions.clone());
        let follow =
            move || successions.iter().try_fold(false, |any, one| one.follow(&directory).map(|new| new || any));
        if aside(follow).await? {
            tracing::info!("the trusted authorities have changed, as one of them has signed");
            tls.reload();
            // It would bring back the authorities that were trusted when it was made.
            open.waiting = None;
            return Ok(true);
        }
    }
    match asked {
        Asked::Signed(issued) => {
            let directory = tls.directory().to_owned();
            aside(move || issued.renew(&directory)).await?;
            tls.reload();
            open.waiting = None;
            Ok(true)
        }
        Asked::Refused(why) => Err(CaError::Refused(why)),
        // Older coordinators do not know this call.
        Asked::Waits | Asked::Unheard(_) => Ok(false),
    }
}

/// Runs work on the disk in another thread: heartbeats must not wait for a slow disk.
async fn aside<T: Send + 'static>(work: impl FnOnce() -> Result<T, CaError> + Send + 'static) -> Result<T, CaError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|_| Err(CaError::Answer("this process ends".to_owned())))
}

/// Asks every coordinator at once: the authority's machine may reach another one than this process does. Also returns the
/// new authorities that they know of. Without a wish that is all. `authorities` are those that this process trusts.
async fn ask(
    connector: &Connector,
    coordinators: &[Address],
    wish: Option<&Wish>,
    authorities: &[String],
) -> (Asked, Vec<Succession>) {
    let replies = join_all(coordinators.iter().map(|address| async move {
        let mut client = CertificatesClient::new(connector.channel(address));
        let question =
            AskRequest { request: wish.map(|wish| wish.request().clone()), authorities: authorities.to_vec() };
        (address, timeout(PATIENCE, client.ask(question)).await)
    }));
    let (mut signed, mut refusal, mut waits, mut unheard) = (None, None, false, Vec::new());
    let mut successions: Vec<Succession> = Vec::new();
    for (address, reply) in replies.await {
        let AskReply { certificate, refusal: refused, succession } = match reply {
            Ok(Ok(reply)) => reply.into_inner(),
            Ok(Err(status)) => {
                unheard.push(format!("{address}: {}", cause(&status)));
                continue;
            }
            Err(_) => {
                unheard.push(format!("{address}: no answer"));
                continue;
            }
        };
        let unheard_of = Succession::parse(&succession).filter(|one| !successions.contains(one));
        successions.extend(unheard_of);
        let Some(wish) = wish else { continue };
        if !certificate.is_empty() {
            match wish.fulfil(&certificate, SystemTime::now()) {
                Ok(issued) => signed = Some(issued),
                Err(error) => refusal = Some(error.to_string()),
            }
        } else if !refused.is_empty() {
            refusal = Some(refused);
        } else {
            waits = true;
        }
    }
    let asked = match (signed, refusal) {
        (Some(issued), _) => Asked::Signed(issued),
        (None, Some(why)) => Asked::Refused(why),
        (None, None) if waits => Asked::Waits,
        (None, None) => Asked::Unheard(unheard.join("; ")),
    };
    (asked, successions)
}

/// The first cause of a local error. A status from the other side has no local cause, so its message is used.
fn cause(status: &Status) -> String {
    let mut said = if status.message().is_empty() { status.code().to_string() } else { status.message().to_owned() };
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        said = error.to_string();
        cause = error.source();
    }
    said
}
