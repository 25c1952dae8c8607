//! The check of a `wait.http` step that has `headers` or `expect`.

use baton_model::{
    action::{http::ParsedHttpUrl, wait::WaitHttpParams},
    outcome::Fault,
    time::TimeSpan,
};
use http::Method;

use super::probe::NETWORK_PROBE_TIMEOUT;
use crate::action::{
    ActionContext,
    http::{
        exchange::HttpExchange,
        reject_invalid,
        response::{HttpResponseExpectation, HttpResponseMatch},
    },
};

pub struct HttpResponseCheck {
    pub request: HttpExchange,
    /// The required status, unless `expect` decides it.
    status: Option<u16>,
    body_contains: Option<String>,
    expect: HttpResponseExpectation,
}

impl HttpResponseCheck {
    pub fn new(params: &WaitHttpParams) -> Result<Self, Fault> {
        reject_invalid(btn::INVALID_HTTP_REQUEST, params.find_invalid_headers())?;
        let expect = HttpResponseExpectation::parse("expect of wait.http", params.expect.as_deref())?;
        let request = HttpExchange {
            method: Method::GET,
            url: params.url.clone(),
            target: ParsedHttpUrl::parse(&params.url)?,
            headers: params.headers.clone(),
            body: None,
            ca_file: params.ca_file.clone(),
            verify: params.verify,
        };
        let status = (!expect.uses_status() || !params.has_default_status()).then_some(params.status);
        Ok(Self { request, status, body_contains: params.body_contains.clone(), expect })
    }

    /// Sends the request once, and describes the result. The result is an error unless the response is as expected.
    pub async fn run_once(&self, context: &ActionContext) -> Result<String, String> {
        let url = &self.request.url;
        let response = tokio::time::timeout(NETWORK_PROBE_TIMEOUT, self.request.send(context))
            .await
            .map_err(|_| format!("{url}: no response within {}", TimeSpan(NETWORK_PROBE_TIMEOUT.as_millis() as u64)))?
            .map_err(|error| format!("{url}: {error}"))?;
        let returned = format!("{url} returned status {}", response.status);
        if let Some(status) = self.status.filter(|status| *status != response.status) {
            return Err(format!("{returned}, expected {status}"));
        }
        if let Some(text) = &self.body_contains
            && !String::from_utf8_lossy(&response.body).contains(text.as_str())
        {
            return Err(format!("{returned}, but the body does not contain {text:?}"));
        }
        match self.expect.evaluate(&response) {
            HttpResponseMatch::Expected => Ok(returned),
            HttpResponseMatch::UnexpectedStatus => Err(returned),
            HttpResponseMatch::Unsatisfied(reason) | HttpResponseMatch::NotEvaluated(reason) => {
                Err(format!("{returned}, {reason}"))
            }
        }
    }
}
