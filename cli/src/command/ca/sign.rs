//! `baton ca sign` and `baton ca serve`: the authority's machine fetches certificate requests from the coordinators, and brings the
//! certificates back. Nobody connects to it.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use baton_platform::{
    address::Address,
    ca::{Answer, CertificateAuthority, Ledger, Succession},
    clock::SystemClock,
    identity::{PeerError, Revoked, read_certificate},
    tls::Material,
};
use baton_proto::v1::{CertificateAnswer, CertificateRequest, SignRequest, certificates_client::CertificatesClient};
use clap::Args;
use serde::Serialize;
use tokio::time::timeout;
use tonic::{Code, transport::Channel};

use super::{
    replace::{Turn, follow},
    revocations::{self, alternative_names},
    validity,
};
use crate::{
    client::{Client, Verdict, judge},
    command::Session,
    exit::Exit,
    failure::{Failure, code},
};

/// The time between two rounds of `serve`.
const SERVE_EVERY: Duration = Duration::from_secs(10);

/// Sign the certificates that hosts and coordinators have asked for
#[derive(Debug, Args)]
pub struct Sign {
    /// The authority
    #[arg(long, value_name = "DIR", default_value = "ca")]
    ca: PathBuf,
    /// How long the certificates are valid, in days
    #[arg(long, value_name = "DAYS", default_value_t = 365, value_parser = clap::value_parser!(u64).range(1..))]
    days: u64,
}

/// Sign them until it is ended, so that certificates renew themselves
#[derive(Debug, Args)]
pub struct Serve {
    /// The authority
    #[arg(long, value_name = "DIR", default_value = "ca")]
    ca: PathBuf,
    /// How long the certificates are valid, in days
    #[arg(long, value_name = "DAYS", default_value_t = 90, value_parser = clap::value_parser!(u64).range(1..))]
    days: u64,
}

/// The result of one request.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Signed {
    #[serde(skip_serializing_if = "Option::is_none")]
    identity: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    refused: Option<String>,
}

impl Signed {
    pub(super) fn told(&self) -> String {
        match (&self.identity, &self.refused) {
            (Some(identity), _) => format!("{identity} is signed\n"),
            (None, why) => format!("refused: {}\n", why.as_deref().unwrap_or_default()),
        }
    }
}

impl Sign {
    pub async fn perform(&self, session: &Session) -> Result<(), Failure> {
        let client = session.client()?;
        let succession = Succession::read(&self.ca)?;
        let turn = Turn::now(&client, succession.as_ref()).await?;
        if turn != Turn::Everybody {
            session.talk(
                "This authority takes the place of another, and some certificates wait for that: see \"baton ca replace --help\".",
            )?;
        }
        let signed = round(&client, &self.ca, validity(self.days), succession.as_ref(), turn).await?;
        if signed.is_empty() {
            session.talk("Nobody asks for a certificate.")?;
        }
        session.data(&signed, || signed.iter().map(Signed::told).collect())
    }
}

impl Serve {
    pub async fn perform(&self, session: &Session) -> Result<(), Failure> {
        // Faults that are there from the start end the command at once, so that whoever has started it sees them, and systemd too.
        CertificateAuthority::open(&self.ca)?;
        Material::load(&session.settings()?.identity)?;
        let mut said = String::new();
        loop {
            match self.round(session).await {
                Ok(signed) => {
                    said.clear();
                    signed.iter().try_for_each(|one| session.data(one, || one.told()))?;
                }
                // The same failure is reported once.
                Err(failure) if failure.fault.to_string() != said => {
                    said = failure.fault.to_string();
                    failure.tell(session.format);
                }
                Err(_) => {}
            }
            tokio::time::sleep(SERVE_EVERY).await;
        }
    }

    async fn round(&self, session: &Session) -> Result<Vec<Signed>, Failure> {
        let settings = session.settings()?;
        let succession = Succession::read(&self.ca)?;
        // This also renews the certificate that the command itself uses, because nobody else would.
        let material = Material::load(&settings.identity)?;
        let is_under_way = succession.as_ref().is_some_and(|succession| !succession.is_over());
        if !is_under_way && material.is_due(SystemTime::now()) {
            let (authority, clock) = (CertificateAuthority::open(&self.ca)?, SystemClock::new());
            let options = authority.options_within(validity(self.days), &clock);
            let names = alternative_names(&[], material.validity().after_revocation);
            let issued = authority.issue(material.identity().clone(), &names, &options, &clock)?;
            issued.replace(&settings.identity)?;
        }
        let client = Client::open(&settings)?;
        let turn = Turn::now(&client, succession.as_ref()).await?;
        if let Some(succession) = &succession {
            follow(&settings.identity, &self.ca, validity(self.days), succession, turn)?;
        }
        round(&client, &self.ca, validity(self.days), succession.as_ref(), turn).await
    }
}

/// Every coordinator is asked, because a host may reach another one than this machine does.
pub(super) async fn round(
    client: &Client,
    ca: &Path,
    validity: Duration,
    succession: Option<&Succession>,
    turn: Turn,
) -> Result<Vec<Signed>, Failure> {
    let authority = CertificateAuthority::open(ca)?;
    let coordinators = client.each();
    let patience = client.timeout();
    let mut desk = Desk {
        authority,
        ca,
        validity,
        succession: succession.map(Succession::to_json).unwrap_or_default(),
        turn,
        coordinators: &coordinators,
        patience,
        revoked: None,
        answers: BTreeMap::new(),
        signed: Vec::new(),
    };
    let (mut heard, mut refused, mut unheard) = (false, None, Vec::new());
    for (address, channel) in &coordinators {
        match desk.visit(channel.clone()).await? {
            Visit::Done => heard = true,
            Visit::Refused(failure) => refused = Some(failure),
            Visit::Unheard(why) => unheard.push(format!("{address}: {why}")),
        }
    }
    if heard {
        return Ok(desk.signed);
    }
    let message = format!("no coordinator can be reached ({}).", unheard.join("; "));
    let unreached = Failure::new(
        Exit::Unreachable,
        code::UNREACHABLE,
        message,
        "Check the addresses, and that this identity is of the same authority.",
    );
    Err(refused.unwrap_or(unreached))
}

/// The result of asking one coordinator. None of them holds up the requests that wait with the others.
enum Visit {
    Done,
    Refused(Failure),
    Unheard(String),
}

/// Why nothing is signed for somebody whose certificate is revoked.
fn shut_out(request: &CertificateRequest, revoked: &Revoked) -> Option<String> {
    let (who, validity) = read_certificate(&request.certificate).ok()?;
    revoked.covers(&who, validity).then(|| PeerError::Revoked { id: revoked.id_of(&who), who }.to_string())
}

struct Desk<'a> {
    authority: CertificateAuthority,
    ca: &'a Path,
    validity: Duration,
    /// For everybody who asks the coordinators.
    succession: String,
    turn: Turn,
    coordinators: &'a [(Address, Channel)],
    /// The timeout for each coordinator.
    patience: Duration,
    /// Fetched when there is something to sign.
    revoked: Option<Revoked>,
    /// The answers by request, because several coordinators have the same one.
    answers: BTreeMap<Vec<u8>, CertificateAnswer>,
    signed: Vec<Signed>,
}

impl Desk<'_> {
    /// Brings one coordinator every answer that it waits for. An error concerns this machine alone.
    async fn visit(&mut self, channel: Channel) -> Result<Visit, Failure> {
        let mut coordinator = CertificatesClient::new(channel);
        let (mut answers, mut brought) = (Vec::new(), BTreeSet::new());
        loop {
            let question = SignRequest { answers, succession: self.succession.clone().into(), survey: false };
            let reply = match timeout(self.patience, coordinator.sign(question)).await {
                Ok(Ok(reply)) => reply.into_inner(),
                Ok(Err(status)) if status.code() == Code::Unimplemented => {
                    return Ok(Visit::Unheard("it is of an older version".to_owned()));
                }
                Ok(Err(status)) => match judge(&status) {
                    Verdict::Final(failure) => return Ok(Visit::Refused(failure)),
                    Verdict::Elsewhere { why, .. } => return Ok(Visit::Unheard(why)),
                    Verdict::Follow(_) => return Ok(Visit::Unheard(status.message().to_owned())),
                },
                Err(_) => return Ok(Visit::Unheard("no answer".to_owned())),
            };
            let waiting = reply.waiting.into_iter().filter(|request| brought.insert(request.request.to_vec()));
            let waiting: Vec<CertificateRequest> = waiting.collect();
            if waiting.is_empty() {
                return Ok(Visit::Done);
            }
            let revoked = match self.revoked.take() {
                Some(revoked) => revoked,
                None => revocations::fetch(self.coordinators, self.patience).await.unwrap_or_default(),
            };
            answers = self.answer(&waiting, &revoked)?;
            self.revoked = Some(revoked);
        }
    }

    fn answer(&mut self, waiting: &[CertificateRequest], revoked: &Revoked) -> Result<Vec<CertificateAnswer>, Failure> {
        let mut ledger = Ledger::open(self.ca)?;
        let (mut answers, turn) = (Vec::new(), self.turn);
        for request in waiting.iter().filter(|request| turn.is_of(request)) {
            let known = self.answers.get(&request.request[..]).cloned();
            let answer = match known {
                Some(answer) => answer,
                None => self.sign(request, revoked, &mut ledger)?,
            };
            answers.push(answer);
        }
        Ok(answers)
    }

    fn sign(
        &mut self,
        request: &CertificateRequest,
        revoked: &Revoked,
        ledger: &mut Ledger,
    ) -> Result<CertificateAnswer, Failure> {
        let mut answer = CertificateAnswer { request: request.request.clone(), ..CertificateAnswer::default() };
        let judged = match shut_out(request, revoked) {
            Some(refusal) => Err(refusal),
            None => match self.authority.answer(request, ledger, self.validity, &SystemClock::new())? {
                Answer::Signed(issued) => Ok(issued),
                Answer::Refused(refusal) => Err(refusal.to_string()),
            },
        };
        let signed = match judged {
            Ok(issued) => {
                answer.certificate = issued.certificate_pem().to_owned();
                Signed { identity: Some(issued.identity().to_string()), refused: None }
            }
            Err(refusal) => {
                answer.refusal.clone_from(&refusal);
                Signed { identity: None, refused: Some(refusal) }
            }
        };
        self.signed.push(signed);
        self.answers.insert(request.request.to_vec(), answer.clone());
        Ok(answer)
    }
}
