//! `baton ca replace`: rotates the CA without disconnecting any host.
//!
//! First, every host and coordinator trusts both CAs. Then agents get certificates from the new CA. Coordinators come
//! last, because all clients must accept them. Each invocation does what is currently possible, so it is safe to
//! interrupt and repeat.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use baton_platform::{
    ca::{CERTIFICATE_VALIDITY_DEFAULT, CaOptions, CaRotation, CaTrustState, CertificateAuthority},
    clock::SystemClock,
    identity::{CertificateValidity, Identity, read_certificate},
    tls::TlsMaterial,
};
use baton_proto::v1::{CertificateRequest, SignRequest, certificates_client::CertificatesClient};
use baton_status::view::{ClusterView, HostView};
use clap::Args;
use serde::Serialize;
use tokio::time::timeout;

use super::sign::sign_pending;
use crate::{
    client::{CoordinatorClient, CoordinatorRetryDecision, classify_status},
    command::CliSession,
    exit::CliExitStatus,
    failure::CliError,
};

/// A certificate that expires within this period is renewed at once, even if a CA rotation would otherwise delay its
/// renewal. For a short-lived certificate, a quarter of its lifetime is used instead if that is shorter.
const URGENT_RENEWAL_WINDOW: Duration = Duration::from_secs(21 * 86_400);

/// Rotate to a new CA
///
/// Each invocation advances the rotation and is safe to repeat.
#[derive(Debug, Args)]
pub struct RotateCaArgs {
    /// The directory of the old CA
    old: PathBuf,
    /// The directory of the new CA; created if it does not exist
    new: PathBuf,
    /// Complete the rotation: stop trusting the old CA
    #[arg(long)]
    finish: bool,
    /// Finish even if some hosts or coordinators have no certificate from the new CA; they must then rejoin with "baton
    /// ca invite"
    #[arg(long, requires = "finish")]
    anyway: bool,
}

/// The phase of a CA rotation. It determines which identities may get a certificate from the new CA.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CaRotationPhase {
    /// At least one coordinator does not trust the new CA yet.
    Blocked,
    /// All coordinators trust the new CA, but some clients may not. Agents may get certificates from the new CA, while
    /// coordinators must wait.
    AgentsOnly,
    Unrestricted,
}

impl CaRotationPhase {
    /// Returns the current phase of the CA rotation. If no rotation is in progress, returns `Unrestricted`, which
    /// allows every certificate request.
    pub async fn current(client: &CoordinatorClient, rotation: Option<&CaRotation>) -> Result<Self, CliError> {
        match rotation.filter(|rotation| !rotation.is_finished()) {
            Some(rotation) => Ok(CaRotationProgress::fetch(client, rotation).await?.phase()),
            None => Ok(CaRotationPhase::Unrestricted),
        }
    }

    pub fn allows(self, request: &CertificateRequest) -> bool {
        let presented = read_certificate(&request.certificate);
        let is_urgent = presented.as_ref().is_ok_and(|(identity, validity)| is_urgent(identity, *validity));
        match self {
            CaRotationPhase::Blocked => is_urgent,
            CaRotationPhase::AgentsOnly => is_urgent || !matches!(presented, Ok((Identity::Coordinator { .. }, _))),
            CaRotationPhase::Unrestricted => true,
        }
    }
}

/// Returns whether the identity urgently needs a certificate, because it has none or its certificate expires soon. An
/// urgent request is signed even if some peers do not trust the new CA yet, because having no certificate is worse.
///
/// A request made with a join token is always urgent. It may come from a machine that replaces a lost coordinator, and
/// the CA rotation may be unable to continue without that coordinator.
fn is_urgent(identity: &Identity, validity: CertificateValidity) -> bool {
    let lifetime = validity.ends_unix_s.saturating_sub(validity.begins_unix_s);
    let window = URGENT_RENEWAL_WINDOW.min(Duration::from_secs(lifetime.unsigned_abs() / 4));
    matches!(identity, Identity::Invited { .. }) || !validity.is_valid_at(SystemTime::now() + window)
}

/// How far each coordinator and host has progressed in a CA rotation.
#[derive(Debug, Serialize)]
struct CaRotationProgress {
    /// The CA trust state of each identity, such as `agent/db1`. The value is `None` if no coordinator has a report
    /// from that identity.
    standings: BTreeMap<String, Option<CaTrustState>>,
    finished: bool,
}

impl CaRotationProgress {
    /// Announces the rotation to every coordinator, and collects which CAs each identity trusts.
    async fn fetch(client: &CoordinatorClient, rotation: &CaRotation) -> Result<Self, CliError> {
        let mut list_client = client.clone();
        let cluster: ClusterView = list_client.list("members", "").await?;
        let hosts: Vec<HostView> = list_client.list("hosts", "").await?;
        let coordinators = cluster.members.iter().map(|member| format!("coordinator/{}", member.name));
        let names = coordinators.chain(hosts.iter().map(|host| format!("agent/{}", host.name)));
        let mut trust_states: BTreeMap<String, Option<CaTrustState>> = names.map(|name| (name, None)).collect();
        for (_, channel) in client.all_channels() {
            let request = SignRequest { succession: rotation.to_json().into(), survey: true, ..SignRequest::default() };
            let reply = match timeout(client.timeout(), CertificatesClient::new(channel).sign(request)).await {
                Ok(Ok(reply)) => reply.into_inner(),
                Ok(Err(status)) => match classify_status(&status) {
                    CoordinatorRetryDecision::Final(failure) => return Err(failure),
                    CoordinatorRetryDecision::Redirect(_) | CoordinatorRetryDecision::TryAnother { .. } => continue,
                },
                Err(_) => continue,
            };
            for trust in reply.trust {
                let name = trust.identity.strip_prefix("baton://").unwrap_or_default();
                if let Some(known) = trust_states.get_mut(name) {
                    // Coordinators may report different rotation progress for the same identity, because some have
                    // older information. Keep the most advanced state.
                    *known = (*known).max(Some(rotation.progress(&trust.authorities)));
                }
            }
        }
        Ok(Self { standings: trust_states, finished: rotation.is_finished() })
    }

    /// Returns the identities whose state matches the predicate.
    fn names_where(&self, predicate: impl Fn(&str, Option<CaTrustState>) -> bool) -> Vec<&str> {
        let matching = self.standings.iter().filter(|(name, state)| predicate(name, **state));
        matching.map(|(name, _)| name.as_str()).collect()
    }

    fn phase(&self) -> CaRotationPhase {
        let unready = self.names_where(|name, state| is_coordinator(name) && state < Some(CaTrustState::Both));
        if unready.is_empty() { CaRotationPhase::AgentsOnly } else { CaRotationPhase::Blocked }
    }

    /// Returns the identities that would be disconnected if the old CA were distrusted now.
    fn lagging(&self) -> Vec<&str> {
        self.names_where(|name, state| {
            state < Some(if is_coordinator(name) { CaTrustState::Both } else { CaTrustState::New })
        })
    }

    /// Whether a majority of coordinators would keep working without the old CA.
    fn has_majority(&self) -> bool {
        let ready = self.names_where(|name, state| is_coordinator(name) && state >= Some(CaTrustState::Both)).len();
        ready * 2 > self.names_where(|name, _| is_coordinator(name)).len()
    }

    fn format_summary(&self) -> String {
        let parts = [
            (Some(CaTrustState::New), "have a certificate from the new CA"),
            (Some(CaTrustState::Both), "trust both CAs"),
            (Some(CaTrustState::Old), "trust only the old CA"),
            (None, "no report"),
        ];
        let lines = parts.into_iter().filter_map(|(wanted, label)| {
            let names = self.names_where(|_, state| state == wanted);
            (!names.is_empty()).then(|| format!("{label}: {}\n", names.join(", ")))
        });
        lines.collect()
    }
}

fn is_coordinator(name: &str) -> bool {
    name.starts_with("coordinator/")
}

impl RotateCaArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let identity = session.settings()?.identity;
        let options = CaOptions::named("baton".parse().expect("the CA name is valid"));
        let mut rotation = CaRotation::begin(&self.old, &self.new, &options, &SystemClock::new())?;
        rotation.update_trust_bundle(&identity)?;
        let client = session.client()?;
        let mut progress = CaRotationProgress::fetch(&client, &rotation).await?;
        let mut phase = if rotation.is_finished() { CaRotationPhase::Unrestricted } else { progress.phase() };
        if self.finish && !rotation.is_finished() {
            self.check_can_finish(&progress)?;
            phase = CaRotationPhase::Unrestricted;
            let is_both = |state: Option<CaTrustState>| state == Some(CaTrustState::Both);
            if progress.names_where(|name, state| is_coordinator(name) && is_both(state)).is_empty() {
                rotation.finish(&self.new)?;
                progress = CaRotationProgress::fetch(&client, &rotation).await?;
            }
        }
        let signed = sign_pending(&client, &self.new, CERTIFICATE_VALIDITY_DEFAULT, Some(&rotation), phase).await?;
        rotate_own_identity(&identity, &self.new, CERTIFICATE_VALIDITY_DEFAULT, &rotation, phase)?;
        session.print_result(&progress, || progress.format_summary())?;
        signed.iter().try_for_each(|result| session.print_message(result.format_line().trim_end()))?;
        let (exit, next) = self.next_step(&progress);
        session.print_message(next)?;
        Ok(exit)
    }

    fn check_can_finish(&self, progress: &CaRotationProgress) -> Result<(), CliError> {
        let lagging = progress.lagging();
        if lagging.is_empty() {
            return Ok(());
        }
        if self.anyway {
            return if progress.has_majority() { Ok(()) } else { Err(no_majority_error()) };
        }
        Err(CliError::new(
            CliExitStatus::Refused,
            btn::OLD_CA_STILL_NEEDED,
            format!(
                "cannot finish the CA rotation, because these hosts or coordinators would be disconnected: {}.",
                lagging.join(", ")
            ),
            "Check that they are running this version, and repeat the command without --finish until they \
             have switched. With --anyway they are disconnected and must be invited again.",
        ))
    }

    /// Returns the exit code and the operator's next step.
    fn next_step(&self, progress: &CaRotationProgress) -> (CliExitStatus, String) {
        let new = self.new.display();
        if progress.finished {
            let done = "The old CA is no longer trusted; this takes effect everywhere within minutes. You can delete \
             its directory.";
            return (CliExitStatus::Done, done.to_owned());
        }
        if self.finish {
            return (
                CliExitStatus::Waiting,
                "Coordinators are now getting their certificates. Repeat this command in a minute.".to_owned(),
            );
        }
        if !progress.lagging().is_empty() {
            let next = "Repeat this command: coordinators and hosts learn of the new CA within five minutes, and then \
             request certificates.";
            return (CliExitStatus::Waiting, next.to_owned());
        }
        let next = format!(
            "All hosts are ready. Issue a new certificate for each operator: \"baton ca operator NAME \
             --role ROLE --ca {new} --replace\". Then repeat this command with --finish."
        );
        (CliExitStatus::Done, next)
    }
}

fn no_majority_error() -> CliError {
    CliError::new(
        CliExitStatus::Refused,
        btn::OLD_CA_STILL_NEEDED,
        "cannot finish the CA rotation: a majority of coordinators must trust the new CA first, or all \
         clients would be disconnected.",
        "Repeat the command without --finish until they do.",
    )
}

/// Replaces the CLI's own client certificate with one from the new CA. Agents do this in the background, but the CLI
/// has no background process.
pub fn rotate_own_identity(
    identity: &Path,
    ca: &Path,
    validity: Duration,
    rotation: &CaRotation,
    phase: CaRotationPhase,
) -> Result<(), CliError> {
    rotation.update_trust_bundle(identity)?;
    let material = TlsMaterial::load(identity)?;
    if phase != CaRotationPhase::Blocked && rotation.progress(material.authorities()) != CaTrustState::New {
        let (authority, clock) = (CertificateAuthority::open(ca)?, SystemClock::new());
        let options = authority.options_within(validity, &clock);
        let names = material.validity().revocation_names();
        authority.issue(material.identity().clone(), &names, &options, &clock)?.replace(identity)?;
    }
    Ok(())
}
