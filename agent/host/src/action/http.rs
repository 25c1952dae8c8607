//! `http.request`: sends one HTTP request. As with `exec.run`, the agent can observe its effect only through `unless`.

use async_trait::async_trait;
use baton_model::{
    action::{
        InvalidActionParams,
        http::{HttpHeaders, HttpMethod, HttpRequestParams, ParsedHttpUrl},
    },
    outcome::{DryRunObservation, Fault},
};
use http::Method;
use parking_lot::Mutex;
use serde_json::Value;

use super::{ActionContext, ActionFailure, ActionSuccess, BindAction, HostAction};

pub mod exchange;
pub mod response;

use exchange::{HttpExchange, HttpExchangeError};
use response::{HttpResponseExpectation, HttpResponseMatch};

/// The statuses with which an `unless` URL reports that the resource does not exist.
const ABSENT_STATUSES: [u16; 2] = [404, 410];

struct HttpRequestAction {
    request: HttpExchange,
    expect: HttpResponseExpectation,
    unless: Option<(HttpExchange, HttpResponseExpectation)>,
    is_repeatable: bool,
    /// The result data of the `unless` response that showed the change to be in place.
    unless_data: Mutex<Value>,
}

impl BindAction for HttpRequestParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        reject_invalid(btn::INVALID_HTTP_REQUEST, self.find_invalid_params())?;
        let request = HttpExchange {
            method: match self.method {
                HttpMethod::Get => Method::GET,
                HttpMethod::Post => Method::POST,
                HttpMethod::Put => Method::PUT,
                HttpMethod::Patch => Method::PATCH,
                HttpMethod::Delete => Method::DELETE,
            },
            url: self.url.clone(),
            target: ParsedHttpUrl::parse(&self.url)?,
            headers: self.headers.clone(),
            body: self.body.clone(),
            ca_file: self.ca_file.clone(),
            verify: true,
        };
        let mut unless = None;
        if let Some(check) = &self.unless {
            let target = ParsedHttpUrl::parse(&check.url)?;
            // The headers usually hold credentials, which are meant for one server.
            let headers =
                if target.has_same_origin(&request.target) { self.headers.clone() } else { HttpHeaders::new() };
            let get = HttpExchange {
                method: Method::GET,
                url: check.url.clone(),
                target,
                headers,
                body: None,
                ..request.clone()
            };
            unless = Some((get, HttpResponseExpectation::parse("unless of http.request", check.expect.as_deref())?));
        }
        Ok(Box::new(HttpRequestAction {
            request,
            expect: HttpResponseExpectation::parse("expect of http.request", self.expect.as_deref())?,
            unless,
            is_repeatable: self.repeatable,
            unless_data: Mutex::default(),
        }))
    }
}

/// Converts the result of a check that `baton check` also runs into an error with this code.
pub(super) fn reject_invalid(code: &str, invalid: Option<InvalidActionParams>) -> Result<(), Fault> {
    let Some((message, remedy)) = invalid else { return Ok(()) };
    Err(Fault::new(code, format!("{message}."), format!("Correct the runbook: {remedy}.")))
}

#[async_trait]
impl HostAction for HttpRequestAction {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let send = format!("send {}{}", self.request, self.request.describe_body());
        let Some((unless, expect)) = &self.unless else {
            let why = format!("{send}: cannot determine whether it was already sent, because \"unless\" is not set");
            return Ok(DryRunObservation::CannotTell { why });
        };
        let response = match unless.send(context).await {
            Ok(response) => response,
            Err(HttpExchangeError::Invalid(fault)) => return Err(fault),
            Err(error) => return Ok(DryRunObservation::CannotTell { why: format!("{send} ({unless}: {error})") }),
        };
        let returned = format!("{unless} returned status {}", response.status);
        Ok(match expect.compare(&response) {
            HttpResponseMatch::Expected => {
                *self.unless_data.lock() = response::result_data(&response, context);
                DryRunObservation::InPlace { note: format!("the \"unless\" condition holds: {returned}") }
            }
            HttpResponseMatch::Unsatisfied(reason) => {
                DryRunObservation::Differs { change: format!("{send} ({returned}, {reason})") }
            }
            HttpResponseMatch::UnexpectedStatus if ABSENT_STATUSES.contains(&response.status) => {
                DryRunObservation::Differs { change: format!("{send} ({returned})") }
            }
            // A rejected login or a server error does not show that an earlier request had no effect.
            HttpResponseMatch::UnexpectedStatus => {
                DryRunObservation::CannotTell { why: format!("{send} ({returned}, expected 2xx, 404 or 410)") }
            }
            HttpResponseMatch::NotEvaluated(reason) => {
                DryRunObservation::CannotTell { why: format!("{send} ({returned}, {reason})") }
            }
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let request = &self.request;
        context.progress(format!("send {request}"), None);
        let response = request.send(context).await.map_err(|error| match error {
            HttpExchangeError::Invalid(fault) => ActionFailure::Failed(fault),
            HttpExchangeError::NotSent(reason) => ActionFailure::Failed(Fault::new(
                btn::HTTP_NOT_SENT,
                format!("{request} was not sent: {reason}."),
                "Check the URL, the server and its certificate, then retry the step.",
            )),
            HttpExchangeError::NoResponse(reason) => ActionFailure::UnknownOutcome(Fault::new(
                btn::HTTP_NO_RESPONSE,
                format!("{request} was sent, but no response arrived: {reason}."),
                "Check on the server whether the request took effect, then retry or skip the step.",
            )),
        })?;
        let returned = format!("{request} returned status {}", response.status);
        let reason = match self.expect.compare(&response) {
            HttpResponseMatch::Expected => {
                let data = response::result_data(&response, context);
                return Ok(ActionSuccess { summary: returned, data, changed: None });
            }
            HttpResponseMatch::UnexpectedStatus => "expected 2xx".to_owned(),
            HttpResponseMatch::Unsatisfied(reason) | HttpResponseMatch::NotEvaluated(reason) => reason,
        };
        let message = format!("{returned}, {reason}{}", response::quote_body(&response, context));
        let remedy = "Fix the problem that the server reports or correct the step's \"expect\", then retry the step.";
        Err(Fault::new(btn::HTTP_UNEXPECTED, message, remedy).into())
    }

    async fn unchanged_data(&self, _: &ActionContext) -> Result<Value, Fault> {
        Ok(self.unless_data.lock().clone())
    }

    fn repeatable(&self) -> bool {
        self.is_repeatable || self.unless.is_some()
    }

    fn repeatable_without_check(&self) -> bool {
        self.is_repeatable
    }
}

#[cfg(test)]
mod tests;
