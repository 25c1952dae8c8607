//! Masks passwords in the responses of the operator API, for every role below admin. No view masks them itself.

use baton_model::{ids::GroupName, passwords::PasswordMask};
use baton_proto::v1::{ActRequest, PlanRequest, SitePlanRequest};
use baton_wire::fault::{FAULT_KEY, from_status, to_status};
use bytes::Bytes;
use serde_json::Value;
use tonic::Status;

use super::{gate::Caller, operator::OperatorApi, views::json};
use crate::{
    authorization::{AuthorizationTarget, OperatorApiCall},
    blocking,
    state::passwords::StoredPasswords,
};

/// What a response can contain.
#[derive(Default)]
pub(super) struct MaskScope {
    /// Set if it is about one group, so that a weak password of another does not blur it.
    group: Option<GroupName>,
    /// The request's inputs. They may hold passwords that are not stored yet.
    inputs: Vec<(String, String)>,
}

impl MaskScope {
    pub fn of_group(group: &GroupName) -> Self {
        Self { group: Some(group.clone()), inputs: Vec::new() }
    }

    pub fn of_plan(request: Option<&PlanRequest>) -> Self {
        let inputs = request.into_iter().flat_map(|request| request.inputs.clone()).collect();
        Self { group: request.and_then(|request| request.group.parse().ok()), inputs }
    }

    /// The verb decides which of the request's names the response is about.
    pub fn of_command(request: &ActRequest) -> Self {
        Self { group: None, ..Self::of_plan(request.start.as_ref().and_then(|start| start.plan.as_ref())) }
    }

    pub fn of_site(request: Option<&SitePlanRequest>) -> Self {
        let options = request.into_iter().flat_map(|request| &request.options);
        Self { group: None, inputs: options.flat_map(|options| options.inputs.clone()).collect() }
    }
}

#[derive(Clone, Default)]
pub(super) struct ResponseMasker(StoredPasswords);

impl ResponseMasker {
    /// The mask is empty for a caller whose certificate and entry in the access file both allow reading the files.
    pub async fn mask_for(&self, api: &OperatorApi, caller: &Caller, scope: &MaskScope) -> PasswordMask {
        let call = OperatorApiCall::Files;
        if caller.has_role_for(call) && api.authorize(&caller.actor, call, AuthorizationTarget::default()).is_ok() {
            return PasswordMask::default();
        }
        blocking::run_queued(|| {
            let mut passwords = self.0.collect(&api.log, scope.group.as_ref());
            scope.inputs.iter().for_each(|(name, text)| passwords.add_input(name, text));
            passwords.mask()
        })
        .await
    }

    /// Masks a finished response. The passwords are collected only now, so that they cover all that it can show.
    pub async fn mask(
        &self,
        api: &OperatorApi,
        caller: &Caller,
        scope: &MaskScope,
        response: Result<Bytes, Status>,
    ) -> Result<Bytes, Status> {
        let mask = self.mask_for(api, caller, scope).await;
        if mask.is_empty() {
            return response;
        }
        let document = response.map_err(|error| mask_error(&mask, error))?;
        Ok(blocking::run_queued(|| mask_document(&mask, document)).await)
    }
}

pub(super) fn mask_document(mask: &PasswordMask, document: Bytes) -> Bytes {
    if mask.is_empty() {
        return document;
    }
    let mut value: Value = serde_json::from_slice(&document).expect("a response is JSON");
    mask.mask_document(&mut value);
    json(&value)
}

pub(super) fn mask_error(mask: &PasswordMask, error: Status) -> Status {
    let Some(mut fault) = from_status(&error) else { return error };
    mask.mask_text(&mut fault.message);
    mask.mask_text(&mut fault.remedy);
    let (masked, mut metadata) = (to_status(&fault), error.metadata().clone());
    if let Some(value) = masked.metadata().get(FAULT_KEY) {
        metadata.insert(FAULT_KEY, value.clone());
    }
    Status::with_metadata(error.code(), masked.message(), metadata)
}
