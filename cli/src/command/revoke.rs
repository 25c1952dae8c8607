//! `baton revoke`: revokes the certificates of an identity whose key is compromised.

use baton_platform::{
    identity::{CertificateSubject, RevocationId},
    random::RandomSource,
};
use baton_proto::act::{ActCommand, Revocation};
use clap::Args;
use serde_json::Value;

use super::CliSession;
use crate::{exit::CliExitStatus, failure::CliError, values::parse_reason};

/// Revoke all certificates of an identity
#[derive(Debug, Args)]
pub struct RevokeCertificatesArgs {
    /// The identity, such as agent/db1, coordinator/c1 or operator/ana
    #[arg(value_name = "KIND/NAME")]
    whom: CertificateSubject,
    /// The reason, for the audit trail
    #[arg(short, long, value_parser = parse_reason)]
    reason: String,
    /// The ID of an earlier revocation to apply again, because restoring a backup erased it. Certificates issued after
    /// that revocation stay valid
    #[arg(long, value_name = "ID")]
    id: Option<RevocationId>,
    /// Revoke even if the identity's certificate refers to an earlier revocation that the cluster does not know. This
    /// can happen after a backup is restored
    #[arg(long, conflicts_with = "id")]
    anyway: bool,
}

impl RevokeCertificatesArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let mut client = session.client()?;
        let id = self.id.unwrap_or_else(|| RevocationId::generate(&RandomSource::from_system())).to_string();
        let command = ActCommand::Revoke(Revocation { subject: self.whom.as_str(), id: &id, anyway: self.anyway });
        let request = command.into_request(client.request_id(), &self.reason);
        let response: Value = client.act(request).await?;
        let identity = &self.whom;
        session.print_result(&response, || match response["id"].as_str() {
            Some(id) => format!(
                "certificates of {identity} are revoked (revocation {id})\nWhen you issue a new one, add \
                 --after-revocation {id} if the CA machine cannot reach the coordinators.\n"
            ),
            None => format!(
                "certificates of {identity} are revoked by their time of issue, because not all coordinators are upgraded\n"
            ),
        })?;
        if response["after_recovery"] == true && self.id.is_none() {
            session.print_message(format!(
                "The cluster was recovered recently. If this repeats an earlier revocation, the certificate that {identity} \
                 got after it is now revoked too. Issue a new one, or repeat this command with --id and the ID that \
                 \"baton ca show DIR\" prints for that certificate."
            ))?;
        }
        if response["unknown"] == true {
            session.print_message(format!(
                "The coordinators do not know the identity {}. If the name is misspelled, the intended \
                 certificates are still valid.",
                self.whom
            ))?;
        }
        Ok(CliExitStatus::Done)
    }
}
