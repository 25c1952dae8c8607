//! `baton revoke`: revokes the certificates of somebody whose key is in other hands.

use baton_platform::{
    identity::{Bearer, RevocationId},
    random::Random,
};
use baton_proto::v1::ActRequest;
use clap::Args;
use serde_json::Value;

use super::Session;
use crate::{exit::Exit, failure::Failure, values::reason};

/// Revoke all certificates of an identity
#[derive(Debug, Args)]
pub struct Revoke {
    /// Whose, as in agent/db1, coordinator/c1 or operator/ana
    #[arg(value_name = "KIND/NAME")]
    whom: Bearer,
    /// Why, for the record
    #[arg(short, long, value_parser = reason)]
    reason: String,
    /// Repeat the revocation with this ID after a restore: certificates issued after it stay valid
    #[arg(long, value_name = "ID")]
    id: Option<RevocationId>,
    /// Also revoke a certificate that was issued after a revocation which a restore has lost
    #[arg(long, conflicts_with = "id")]
    anyway: bool,
}

impl Revoke {
    pub async fn perform(&self, session: &Session) -> Result<Exit, Failure> {
        let mut client = session.client()?;
        let request = ActRequest {
            request_id: client.request_id(),
            verb: "revoke".to_owned(),
            reason: self.reason.clone(),
            member: self.whom.to_string(),
            revocation_id: self.id.unwrap_or_else(|| RevocationId::generate(&Random::from_system())).to_string(),
            guard: if self.anyway { "anyway".to_owned() } else { String::new() },
            ..ActRequest::default()
        };
        let done: Value = client.act(request).await?;
        let whom = &self.whom;
        session.data(&done, || match done["id"].as_str() {
            Some(id) => format!(
                "certificates of {whom} are revoked (revocation {id})\nWhen you issue a new one, add \
                 --after-revocation {id} if the authority's machine cannot reach the coordinators.\n"
            ),
            None => format!(
                "certificates of {whom} are revoked by their time of issue, because not all coordinators are upgraded\n"
            ),
        })?;
        if done["after_recovery"] == true && self.id.is_none() {
            session.talk(format!(
                "The cluster was recovered recently. If this repeats an earlier revocation, the certificate that {whom} \
                 got after it is now revoked too. Issue a new one, or repeat this command with --id and the ID that \
                 \"baton ca show DIR\" prints for that certificate."
            ))?;
        }
        if done["unknown"] == true {
            session.talk(format!(
                "The coordinators know nobody called {}. If the name is misspelt, the certificates that you mean are still good.",
                self.whom
            ))?;
        }
        Ok(Exit::Done)
    }
}
