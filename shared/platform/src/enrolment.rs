//! Certificate enrollment and renewal. Requests go to the coordinators, which hold them until the CA host fetches them.
//!
//! A certificate is only installed if it matches the locally generated key.

use std::io::{self, BufRead, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use baton_proto::v1::{AskReply, AskRequest, certificates_client::CertificatesClient};
use futures::future::join_all;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::address::HostPort;
use crate::ca::{
    CERTIFICATE_FILE, CaError, CaRotation, CaTrustState, EnrollmentInvitation, IssuedCertificate,
    KeyAwaitingCertificate, discard_stale_pending_key,
};
use crate::dial::TcpDialer;
use crate::error_chain::sources;
use crate::identity::{CertificateValidity, Identity, format_unix_time, unix_s};
use crate::tls::{ConnectOptions, MtlsConnector, PemCredentials, ReloadableTlsIdentity, TlsMaterial};

/// The timeout of a request to one coordinator.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The poll interval during interactive enrollment.
const JOIN_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often a process checks for certificate renewal and CA rotation.
pub const RENEWAL_INTERVAL: Duration = Duration::from_secs(300);
/// The delay before the first renewal check, so that short-lived processes usually skip it.
const INITIAL_DELAY: Duration = Duration::from_secs(10);
/// The maximum poll interval during a CA rotation.
const ROTATION_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// How long a process waits after its certificate or trusted CAs change before it reports the change to the
/// coordinators.
const REPORT_DELAY: Duration = Duration::from_secs(1);

/// The result of a successful enrollment.
#[derive(Debug)]
pub struct CertificateEnrollmentResult {
    /// The identity in the issued certificate.
    pub identity: Identity,
    /// The coordinators listed in the invitation.
    pub coordinators: Vec<HostPort>,
}

/// The outcome of a certificate request.
enum CertificateRequestStatus {
    Signed(IssuedCertificate),
    /// The CA's reason for the rejection, with an error code.
    Refused(String),
    /// The CA has not responded yet.
    Pending,
    /// No coordinator accepted the certificate request. The string lists each coordinator's error.
    Undelivered(String),
}

/// Returns the invitation from the command line, or else from standard input, where it may be split over several lines.
pub fn read_invitation(typed: Option<String>) -> io::Result<String> {
    if let Some(line) = typed.filter(|line| line != "-") {
        return Ok(line);
    }
    let input = io::stdin();
    let is_terminal = input.is_terminal();
    let notify = |message: &str| {
        if is_terminal {
            eprintln!("{message}");
        }
    };
    notify("Paste the invitation, and press Enter:");
    read_pasted_invitation(&mut input.lock(), || {
        notify("The invitation is incomplete. Paste the rest, or press Enter if there is no more:")
    })
}

/// Reads lines until the invitation is complete or a line is empty. `ask` is called before each additional line is
/// read.
pub fn read_pasted_invitation(input: &mut impl BufRead, mut ask: impl FnMut()) -> io::Result<String> {
    let mut text = String::new();
    while !text.contains('@') && input.read_line(&mut text)? > 0 {}
    // The token's last part, after the `@`, lists the coordinators' addresses. That part may also span several lines,
    // so keep reading until the token can be decoded.
    while EnrollmentInvitation::decode(&text).is_err() {
        ask();
        let known = text.len();
        if input.read_line(&mut text)? == 0 || text[known..].trim().is_empty() {
            break;
        }
    }
    Ok(text)
}

/// Returns the default directory for a program's certificate and key. It is named `identity` and is next to the
/// configuration file `config`, which need not exist yet.
///
/// An agent and a coordinator cannot share this directory. If it already holds the certificate of another kind of
/// program, `kind` is added to the name, as in `agent-identity`.
pub fn default_identity_dir(config: &Path, kind: &str) -> PathBuf {
    let usual = config.with_file_name("identity");
    match TlsMaterial::read_certificate(&usual) {
        Ok((known, _)) if known.kind() != kind => config.with_file_name(format!("{kind}-identity")),
        _ => usual,
    }
}

/// Enrolls this host: generates a key in the identity directory and polls for its certificate until the invitation
/// expires. A second call with the same invitation resumes the enrollment.
///
/// `kind` is the kind of program that enrolls, such as `agent`. The callback receives progress messages.
pub async fn join(
    line: &str,
    kind: &str,
    directory: &Path,
    mut notify: impl FnMut(&str),
) -> Result<CertificateEnrollmentResult, CaError> {
    let EnrollmentInvitation { coordinators, credentials } = EnrollmentInvitation::decode(line)?;
    let invitation = TlsMaterial::of(&credentials)?;
    let invitee = match invitation.identity().clone() {
        Identity::Invited { invitee } if invitee.kind() == kind => *invitee,
        other => return Err(CaError::Invitation(format!("it is for {other}"))),
    };
    match TlsMaterial::read_certificate(directory) {
        Ok((known, _)) if known != invitee => return Err(CaError::Exists(directory.join(CERTIFICATE_FILE))),
        // The certificate is newer than the invitation, so an earlier call already completed the enrollment.
        Ok((_, validity))
            if validity.begins_unix_s >= invitation.validity().begins_unix_s
                && validity.after_revocation == invitation.validity().after_revocation =>
        {
            TlsMaterial::load(directory)?;
            return Ok(CertificateEnrollmentResult { identity: invitee, coordinators });
        }
        _ => {}
    }
    discard_stale_pending_key(directory, invitation.validity().begins_unix_s)?;
    let pending_key = KeyAwaitingCertificate::new(&credentials, directory)?;
    let tls = ReloadableTlsIdentity::fixed(invitation);
    let connector = MtlsConnector::new(Arc::new(TcpDialer), tls.clone(), ConnectOptions::default());
    let mut last_message = String::new();
    while tls.material().valid_at(SystemTime::now()) {
        let waits = match poll_coordinators(&connector, &coordinators, Some(&pending_key), tls.material().authorities())
            .await
            .0
        {
            CertificateRequestStatus::Signed(issued) => {
                issued.renew(directory)?;
                return Ok(CertificateEnrollmentResult { identity: invitee, coordinators });
            }
            CertificateRequestStatus::Refused(reason) => return Err(CaError::Refused(reason)),
            CertificateRequestStatus::Pending => "waiting for the CA: run \"baton ca sign\" on the CA host".to_owned(),
            CertificateRequestStatus::Undelivered(reason) => {
                format!("no coordinator accepted the request; retrying: {reason}")
            }
        };
        if waits != last_message {
            notify(&waits);
            last_message = waits;
        }
        sleep(JOIN_POLL_INTERVAL).await;
    }
    let (CertificateValidity { begins_unix_s, ends_unix_s, .. }, now) =
        (tls.material().validity(), unix_s(SystemTime::now()));
    Err(CaError::Outdated {
        begins: format_unix_time(begins_unix_s),
        ends: format_unix_time(ends_unix_s),
        now: format_unix_time(now),
    })
}

/// Runs until cancelled. Renews this process's certificate after a third of its lifetime, and updates its trusted CAs
/// during a CA rotation. If the CA does not sign, the current certificate stays valid until it expires.
///
/// `connector` authenticates with the certificate being renewed. `coordinators` returns the coordinators' current
/// addresses.
pub async fn run_renewal_loop(
    tls: Arc<ReloadableTlsIdentity>,
    connector: MtlsConnector,
    coordinators: impl Fn() -> Vec<HostPort>,
    every: Duration,
    stop: CancellationToken,
) {
    let (mut state, mut last_message, mut pause) =
        (CertificateRenewalState::default(), String::new(), INITIAL_DELAY.min(every));
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(pause) => {}
        }
        pause = match renew(&tls, &connector, &coordinators(), &mut state).await {
            Ok(true) => REPORT_DELAY,
            // Poll more often during a CA rotation, because it cannot finish until every process has switched to the
            // new CA.
            Ok(false) if state.has_pending_rotation(tls.material().authorities()) => {
                (pause * 2).min(ROTATION_INTERVAL_MAX)
            }
            Ok(false) => every,
            Err(error) => {
                let reason = error.to_string();
                // Log the same renewal error only once, because errors such as an unwritable directory recur on every
                // attempt.
                if reason != last_message {
                    tracing::warn!(
                        "automatic certificate renewal failed; the current certificate stays valid until it \
                     expires: {reason}"
                    );
                    last_message = reason;
                }
                state.pending = None;
                every
            }
        };
        pause = pause.min(every);
    }
}

/// The state that the certificate renewal loop keeps between iterations.
#[derive(Default)]
struct CertificateRenewalState {
    /// The certificate request in progress. Retries resend it instead of generating a new key, because the certificate
    /// that the CA eventually returns is for this request's key.
    pending: Option<KeyAwaitingCertificate>,
    /// The CA rotations last reported by the coordinators.
    rotations: Vec<CaRotation>,
}

impl CertificateRenewalState {
    fn has_pending_rotation(&self, authorities: &[String]) -> bool {
        self.rotations.iter().any(|rotation| rotation.is_pending_for(authorities))
    }

    /// Returns the new CA's fingerprint if this process already trusts that CA but still has a certificate from the old
    /// one. The certificate must then be renewed early.
    fn successor(&self, authorities: &[String]) -> Option<String> {
        let next = self.rotations.iter().find(|rotation| rotation.progress(authorities) == CaTrustState::Both);
        next.map(CaRotation::new_ca_fingerprint)
    }
}

/// Runs one renewal check. Returns whether the certificate or the trusted CAs changed.
async fn renew(
    tls: &ReloadableTlsIdentity,
    connector: &MtlsConnector,
    coordinators: &[HostPort],
    state: &mut CertificateRenewalState,
) -> Result<bool, CaError> {
    let material = tls.material();
    let successor = state.successor(material.authorities());
    if successor.is_none() && !material.is_renewal_due(SystemTime::now()) {
        state.pending = None;
    } else if state.pending.is_none() {
        let directory = tls.directory().to_owned();
        let pending_key =
            run_blocking(move || KeyAwaitingCertificate::new(&PemCredentials::read(&directory)?, &directory)).await?;
        state.pending = Some(pending_key.signed_by(successor));
    }
    let (status, rotations) =
        poll_coordinators(connector, coordinators, state.pending.as_ref(), material.authorities()).await;
    if !rotations.is_empty() {
        state.rotations = rotations;
    }
    if state.has_pending_rotation(material.authorities()) {
        let (directory, rotations) = (tls.directory().to_owned(), state.rotations.clone());
        let follow = move || {
            rotations
                .iter()
                .try_fold(false, |any, rotation| rotation.update_trust_bundle(&directory).map(|new| new || any))
        };
        if run_blocking(follow).await? {
            tracing::info!("updated the trusted CAs from a signed rotation record");
            tls.reload();
            // Drop the pending certificate request, because it holds the previous list of trusted CAs. Installing its
            // certificate would overwrite the updated list with the old one.
            state.pending = None;
            return Ok(true);
        }
    }
    match status {
        CertificateRequestStatus::Signed(issued) => {
            let directory = tls.directory().to_owned();
            run_blocking(move || issued.renew(&directory)).await?;
            tls.reload();
            state.pending = None;
            Ok(true)
        }
        CertificateRequestStatus::Refused(reason) => Err(CaError::Refused(reason)),
        // An undelivered request is not an error, because older coordinators do not support certificate renewal.
        CertificateRequestStatus::Pending | CertificateRequestStatus::Undelivered(_) => Ok(false),
    }
}

/// Runs disk I/O on a blocking thread, so that a slow disk cannot delay heartbeats.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, CaError> + Send + 'static,
) -> Result<T, CaError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|_| Err(CaError::InvalidResponse("the process is shutting down".to_owned())))
}

/// Sends the certificate request to all coordinators in parallel, because the CA host may be able to reach only some of
/// them.
///
/// Also returns the CA rotations that the coordinators know of. If there is no pending request, only the rotations are
/// fetched. `authorities` lists the CAs that this process trusts.
async fn poll_coordinators(
    connector: &MtlsConnector,
    coordinators: &[HostPort],
    pending_key: Option<&KeyAwaitingCertificate>,
    authorities: &[String],
) -> (CertificateRequestStatus, Vec<CaRotation>) {
    let replies = join_all(coordinators.iter().map(|address| async move {
        let mut client = CertificatesClient::new(connector.channel(address));
        let poll_request = AskRequest {
            request: pending_key.map(|pending_key| pending_key.request().clone()),
            authorities: authorities.to_vec(),
        };
        (address, timeout(REQUEST_TIMEOUT, client.ask(poll_request)).await)
    }));
    let (mut signed, mut refusal, mut waits, mut errors) = (None, None, false, Vec::new());
    let mut rotations: Vec<CaRotation> = Vec::new();
    for (address, reply) in replies.await {
        let AskReply { certificate, refusal: refused, succession } = match reply {
            Ok(Ok(reply)) => reply.into_inner(),
            Ok(Err(status)) => {
                errors.push(format!("{address}: {}", root_cause(&status)));
                continue;
            }
            Err(_) => {
                errors.push(format!("{address}: no answer"));
                continue;
            }
        };
        let new_rotation = CaRotation::parse(&succession).filter(|rotation| !rotations.contains(rotation));
        rotations.extend(new_rotation);
        let Some(pending_key) = pending_key else { continue };
        if !certificate.is_empty() {
            match pending_key.accept_certificate(&certificate, SystemTime::now()) {
                Ok(issued) => signed = Some(issued),
                Err(error) => refusal = Some(error.to_string()),
            }
        } else if !refused.is_empty() {
            refusal = Some(refused);
        } else {
            waits = true;
        }
    }
    let poll_state = match (signed, refusal) {
        (Some(issued), _) => CertificateRequestStatus::Signed(issued),
        (None, Some(reason)) => CertificateRequestStatus::Refused(reason),
        (None, None) if waits => CertificateRequestStatus::Pending,
        (None, None) => CertificateRequestStatus::Undelivered(errors.join("; ")),
    };
    (poll_state, rotations)
}

/// Returns the root cause of a local error, or the message of a remote status.
fn root_cause(status: &Status) -> String {
    match sources(status).last() {
        Some(cause) => cause.to_string(),
        None if status.message().is_empty() => status.code().to_string(),
        None => status.message().to_owned(),
    }
}
