//! `baton ca sign` and `baton ca serve`: the CA machine polls the coordinators for certificate requests and returns the
//! signed certificates. It accepts no inbound connections.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use baton_platform::{
    address::HostPort,
    ca::{CaLedger, CaRotation, CertificateAuthority, CertificateSigningDecision},
    clock::SystemClock,
    identity::{PeerAuthError, RevocationList, read_certificate},
    tls::TlsMaterial,
};
use baton_proto::v1::{CertificateAnswer, CertificateRequest, SignRequest, certificates_client::CertificatesClient};
use clap::Args;
use serde::Serialize;
use serde_with::skip_serializing_none;
use tokio::time::timeout;
use tonic::{Code, transport::Channel};

use super::{
    replace::{CaRotationPhase, rotate_own_identity},
    revocations, validity,
};
use crate::{
    client::{CoordinatorClient, CoordinatorRetryDecision, classify_status},
    command::CliSession,
    exit::CliExitStatus,
    failure::CliError,
};

/// How often `baton ca serve` polls the coordinators for certificate requests.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Sign pending certificate requests from hosts and coordinators
#[derive(Debug, Args)]
pub struct CaSignArgs {
    /// The CA directory
    #[arg(long, value_name = "DIR", default_value = "ca")]
    ca: PathBuf,
    /// The validity period of the certificates, in days
    #[arg(long, value_name = "DAYS", default_value_t = 365, value_parser = clap::value_parser!(u64).range(1..))]
    days: u64,
}

/// Keep signing certificate requests, for automatic renewal
#[derive(Debug, Args)]
pub struct CaServeArgs {
    /// The CA directory
    #[arg(long, value_name = "DIR", default_value = "ca")]
    ca: PathBuf,
    /// The validity period of the certificates, in days
    #[arg(long, value_name = "DAYS", default_value_t = 90, value_parser = clap::value_parser!(u64).range(1..))]
    days: u64,
}

/// The outcome of one certificate request.
#[skip_serializing_none]
#[derive(Debug, Clone, Serialize)]
pub(super) struct CertificateSigningOutcome {
    identity: Option<String>,
    refused: Option<String>,
}

impl CertificateSigningOutcome {
    pub(super) fn format_line(&self) -> String {
        match (&self.identity, &self.refused) {
            (Some(identity), _) => format!("signed {identity}\n"),
            (None, reason) => format!("refused: {}\n", reason.as_deref().unwrap_or_default()),
        }
    }
}

impl CaSignArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<(), CliError> {
        let client = session.client()?;
        let rotation = CaRotation::read(&self.ca)?;
        let phase = CaRotationPhase::current(&client, rotation.as_ref()).await?;
        if phase != CaRotationPhase::Unrestricted {
            session.print_message(
                "A CA rotation is in progress, so some certificate requests are deferred. See \"baton ca replace --help\".",
            )?;
        }
        let signed = sign_pending(&client, &self.ca, validity(self.days), rotation.as_ref(), phase).await?;
        if signed.is_empty() {
            session.print_message("No certificate requests are pending.")?;
        }
        session.print_result(&signed, || signed.iter().map(CertificateSigningOutcome::format_line).collect())
    }
}

impl CaServeArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<(), CliError> {
        // Fail immediately on startup errors, so that the operator and systemd see them.
        CertificateAuthority::open(&self.ca)?;
        TlsMaterial::load(&session.settings()?.identity)?;
        let mut last_error = String::new();
        loop {
            match self.poll_once(session).await {
                Ok(signed) => {
                    last_error.clear();
                    signed.iter().try_for_each(|outcome| session.print_result(outcome, || outcome.format_line()))?;
                }
                // No retry can succeed, and a running service would look healthy.
                Err(failure) if failure.fault.code.as_str() == btn::CERTIFICATE_REVOKED => return Err(failure),
                // Report a repeated error only once.
                Err(failure) if failure.fault.to_string() != last_error => {
                    last_error = failure.fault.to_string();
                    failure.print(session.format);
                }
                Err(_) => {}
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn poll_once(&self, session: &CliSession) -> Result<Vec<CertificateSigningOutcome>, CliError> {
        let settings = session.settings()?;
        let rotation = CaRotation::read(&self.ca)?;
        // Also renew the client certificate that this command uses, because no other process renews it.
        let material = TlsMaterial::load(&settings.identity)?;
        let is_rotating = rotation.as_ref().is_some_and(|rotation| !rotation.is_finished());
        if !is_rotating && material.is_renewal_due(SystemTime::now()) {
            let (authority, clock) = (CertificateAuthority::open(&self.ca)?, SystemClock::new());
            let options = authority.options_within(validity(self.days), &clock);
            let names = material.validity().revocation_names();
            let issued = authority.issue(material.identity().clone(), &names, &options, &clock)?;
            issued.replace(&settings.identity)?;
        }
        let client = CoordinatorClient::open(&settings)?;
        let phase = CaRotationPhase::current(&client, rotation.as_ref()).await?;
        if let Some(rotation) = &rotation {
            rotate_own_identity(&settings.identity, &self.ca, validity(self.days), rotation, phase)?;
        }
        sign_pending(&client, &self.ca, validity(self.days), rotation.as_ref(), phase).await
    }
}

/// Signs the pending requests of every coordinator, because a host may be connected to any of them.
pub(super) async fn sign_pending(
    client: &CoordinatorClient,
    ca: &Path,
    validity: Duration,
    rotation: Option<&CaRotation>,
    phase: CaRotationPhase,
) -> Result<Vec<CertificateSigningOutcome>, CliError> {
    let authority = CertificateAuthority::open(ca)?;
    let coordinators = client.all_channels();
    let request_timeout = client.timeout();
    let mut signer = CertificateSigner {
        authority,
        ca,
        validity,
        rotation: rotation.map(CaRotation::to_json).unwrap_or_default(),
        phase,
        coordinators: &coordinators,
        request_timeout,
        revoked: None,
        answers: BTreeMap::new(),
        signed: Vec::new(),
    };
    let (mut any_reached, mut refused, mut unreachable) = (false, None, Vec::new());
    for (address, channel) in &coordinators {
        match signer.poll_coordinator(channel.clone()).await? {
            CertificateRequestPollResult::Done => any_reached = true,
            CertificateRequestPollResult::Refused(failure) => refused = Some(failure),
            CertificateRequestPollResult::Unreachable(reason) => unreachable.push(format!("{address}: {reason}")),
        }
    }
    if any_reached {
        return Ok(signer.signed);
    }
    let message = format!("no coordinator can be reached ({}).", unreachable.join("; "));
    let unreachable_error = CliError::new(
        CliExitStatus::Unreachable,
        btn::NO_COORDINATOR_REACHABLE,
        message,
        "Check the addresses, and that the client certificate was issued by the cluster's CA.",
    );
    Err(refused.unwrap_or(unreachable_error))
}

/// The result of polling one coordinator for certificate requests. A failure on one coordinator does not block the
/// requests on the others.
enum CertificateRequestPollResult {
    Done,
    Refused(CliError),
    Unreachable(String),
}

/// Returns the rejection reason if the requester's certificate is revoked.
fn revocation_error(request: &CertificateRequest, revoked: &RevocationList) -> Option<String> {
    let (identity, validity) = read_certificate(&request.certificate).ok()?;
    revoked
        .covers(&identity, validity)
        .then(|| PeerAuthError::Revoked { id: revoked.id_of(&identity), who: identity }.to_string())
}

struct CertificateSigner<'a> {
    authority: CertificateAuthority,
    ca: &'a Path,
    validity: Duration,
    /// The CA rotation state as JSON. It is sent to the coordinators, which pass it on to their clients.
    rotation: String,
    phase: CaRotationPhase,
    coordinators: &'a [(HostPort, Channel)],
    /// The timeout for a request to one coordinator.
    request_timeout: Duration,
    /// The list of revoked identities. It is fetched only once there is a certificate request to sign.
    revoked: Option<RevocationList>,
    /// The answers already given, keyed by certificate request. Several coordinators may hold the same request, and it
    /// is signed only once.
    answers: BTreeMap<Vec<u8>, CertificateAnswer>,
    signed: Vec<CertificateSigningOutcome>,
}

impl CertificateSigner<'_> {
    /// Answers all pending requests of one coordinator. Returns an error only for local failures.
    async fn poll_coordinator(&mut self, channel: Channel) -> Result<CertificateRequestPollResult, CliError> {
        let mut coordinator = CertificatesClient::new(channel);
        let (mut answers, mut handled) = (Vec::new(), BTreeSet::new());
        loop {
            let sign_request = SignRequest { answers, succession: self.rotation.clone().into(), survey: false };
            let reply = match timeout(self.request_timeout, coordinator.sign(sign_request)).await {
                Ok(Ok(reply)) => reply.into_inner(),
                Ok(Err(status)) if status.code() == Code::Unimplemented => {
                    return Ok(CertificateRequestPollResult::Unreachable("its version is too old".to_owned()));
                }
                Ok(Err(status)) => match classify_status(&status) {
                    CoordinatorRetryDecision::Final(failure) => {
                        return Ok(CertificateRequestPollResult::Refused(failure));
                    }
                    CoordinatorRetryDecision::TryAnother { reason, .. } => {
                        return Ok(CertificateRequestPollResult::Unreachable(reason));
                    }
                    CoordinatorRetryDecision::Redirect(_) => {
                        return Ok(CertificateRequestPollResult::Unreachable(status.message().to_owned()));
                    }
                },
                Err(_) => return Ok(CertificateRequestPollResult::Unreachable("no response".to_owned())),
            };
            let waiting = reply.waiting.into_iter().filter(|request| handled.insert(request.request.to_vec()));
            let waiting: Vec<CertificateRequest> = waiting.collect();
            if waiting.is_empty() {
                return Ok(CertificateRequestPollResult::Done);
            }
            let revoked = match self.revoked.take() {
                Some(revoked) => revoked,
                None => revocations::fetch(self.coordinators, self.request_timeout).await.unwrap_or_default(),
            };
            answers = self.answer_requests(&waiting, &revoked)?;
            self.revoked = Some(revoked);
        }
    }

    fn answer_requests(
        &mut self,
        waiting: &[CertificateRequest],
        revoked: &RevocationList,
    ) -> Result<Vec<CertificateAnswer>, CliError> {
        let mut ledger = CaLedger::open(self.ca)?;
        let (mut answers, phase) = (Vec::new(), self.phase);
        for request in waiting.iter().filter(|request| phase.allows(request)) {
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
        revoked: &RevocationList,
        ledger: &mut CaLedger,
    ) -> Result<CertificateAnswer, CliError> {
        let mut answer = CertificateAnswer { request: request.request.clone(), ..CertificateAnswer::default() };
        let decision = match revocation_error(request, revoked) {
            Some(refusal) => Err(refusal),
            None => match self.authority.process_request(request, ledger, self.validity, &SystemClock::new())? {
                CertificateSigningDecision::Signed(issued) => Ok(issued),
                CertificateSigningDecision::Refused(refusal) => Err(refusal.to_string()),
            },
        };
        let signed = match decision {
            Ok(issued) => {
                answer.certificate = issued.certificate_pem().to_owned();
                CertificateSigningOutcome { identity: Some(issued.identity().to_string()), refused: None }
            }
            Err(refusal) => {
                answer.refusal.clone_from(&refusal);
                CertificateSigningOutcome { identity: None, refused: Some(refusal) }
            }
        };
        self.signed.push(signed);
        self.answers.insert(request.request.to_vec(), answer.clone());
        Ok(answer)
    }
}
