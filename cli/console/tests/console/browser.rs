//! A minimal test browser and a mock console backend.

use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;
use axum::{
    Router,
    body::{Body, to_bytes},
    http::{Request, StatusCode, header},
};
use baton_console::{backend::ConsoleBackend, console::WebConsole, page::PageRenderContext};
use baton_model::{
    ids::{GroupName, HostName, RunId, SiteMoveId},
    outcome::Fault,
    plan::RunbookKind,
};
use baton_platform::{identity::OperatorRole, random::RandomSource};
use baton_proto::v1::{ActRequest, PlanRequest, SitePlanRequest, SiteStartRequest, StartRequest};
use baton_status::view::{
    GroupView, HostView, PlanView, RunSummary, RunView, SiteMoveView, SitePlanView, SystemStatusView,
};
use tower::Service as _;

use crate::{clusters, documents, form::FormSubmission, site_moves};

pub const HOST: &str = "127.0.0.1:41873";

/// The mock backend's canned responses and the requests it has received.
pub struct MockConsoleBackendState {
    pub status: SystemStatusView,
    pub run: RunView,
    /// The plan that the mock returns for every plan request, with the request's reason. Its variant that accepts
    /// data loss can lose data.
    pub plan: PlanView,
    /// The number of upcoming status requests that will fail.
    pub status_failures: usize,
    /// If set, every command and start request fails with this error.
    pub rejection: Option<Fault>,
    pub plans: Vec<PlanRequest>,
    pub starts: Vec<StartRequest>,
    pub acts: Vec<ActRequest>,
    pub site_plan: SitePlanView,
    pub site_move: SiteMoveView,
    pub site_plans: Vec<SitePlanRequest>,
    pub site_starts: Vec<SiteStartRequest>,
    pub messages: Vec<String>,
}

pub struct MockConsoleBackend(pub Mutex<MockConsoleBackendState>);

#[async_trait]
impl ConsoleBackend for MockConsoleBackend {
    async fn status(&self) -> Result<SystemStatusView, Fault> {
        let mut state = self.0.lock().unwrap();
        if state.status_failures == 0 {
            return Ok(state.status.clone());
        }
        state.status_failures -= 1;
        Err(Fault::new("BTN-0803", "no coordinator can be reached.", "Check the addresses."))
    }

    async fn group(&self, group: &GroupName) -> Result<GroupView, Fault> {
        let known = self.0.lock().unwrap().status.groups.iter().find(|known| known.name == *group).cloned();
        known.ok_or_else(|| Fault::new("BTN-0110", format!("there is no group {group}."), ""))
    }

    async fn runs(&self, _: Option<&GroupName>) -> Result<Vec<RunSummary>, Fault> {
        let state = self.0.lock().unwrap();
        Ok(vec![state.run.summary.clone()])
    }

    async fn hosts(&self) -> Result<Vec<HostView>, Fault> {
        let state = self.0.lock().unwrap();
        Ok(state.status.groups.iter().flat_map(|group| group.hosts().into_values().cloned()).collect())
    }

    async fn output(&self, run: &RunId, step: &str, host: &HostName) -> Result<String, Fault> {
        Ok(format!("{run} {step} {host}: <b>\u{202e}all</b>\n"))
    }

    async fn plan(&self, request: PlanRequest) -> Result<PlanView, Fault> {
        let mut state = self.0.lock().unwrap();
        let mut view = state.plan.clone();
        request.reason.clone_into(&mut view.plan.reason);
        view.plan.loses_data |= request.accept_data_loss;
        view.digest = view.plan.digest();
        state.plans.push(request);
        Ok(view)
    }

    async fn start(&self, request: StartRequest) -> Result<RunId, Fault> {
        let mut state = self.0.lock().unwrap();
        state.starts.push(request);
        state.rejection.clone().map_or_else(|| Ok(state.run.summary.id.clone()), Err)
    }

    async fn run(&self, run: &RunId) -> Result<RunView, Fault> {
        let view = self.0.lock().unwrap().run.clone();
        if view.summary.id == *run {
            Ok(view)
        } else {
            Err(Fault::new("BTN-0111", format!("there is no run {run}."), ""))
        }
    }

    async fn act(&self, request: ActRequest) -> Result<RunView, Fault> {
        let mut state = self.0.lock().unwrap();
        state.acts.push(request);
        state.rejection.clone().map_or_else(|| Ok(state.run.clone()), Err)
    }

    async fn act_on_group(&self, request: ActRequest) -> Result<(), Fault> {
        let mut state = self.0.lock().unwrap();
        state.acts.push(request);
        state.rejection.clone().map_or(Ok(()), Err)
    }

    async fn plan_site(&self, request: SitePlanRequest) -> Result<SitePlanView, Fault> {
        let mut state = self.0.lock().unwrap();
        state.site_plans.push(request);
        Ok(state.site_plan.clone())
    }

    async fn start_site(&self, request: SiteStartRequest) -> Result<SiteMoveView, Fault> {
        let mut state = self.0.lock().unwrap();
        state.site_starts.push(request);
        state.rejection.clone().map_or_else(|| Ok(state.site_move.clone()), Err)
    }

    async fn site_move(&self, _: &SiteMoveId) -> Result<SiteMoveView, Fault> {
        Ok(self.0.lock().unwrap().site_move.clone())
    }

    async fn act_on_site(&self, request: ActRequest) -> Result<SiteMoveView, Fault> {
        let mut state = self.0.lock().unwrap();
        state.acts.push(request);
        Ok(state.site_move.clone())
    }

    fn print_line(&self, message: &str) {
        self.0.lock().unwrap().messages.push(message.to_owned());
    }
}

pub fn page_context(role: OperatorRole) -> PageRenderContext {
    PageRenderContext {
        base: "/KEY".into(),
        zone: jiff::tz::TimeZone::UTC,
        user: "ben".into(),
        role,
        expires: None,
        read_only: false,
        page_id: "PAGE".into(),
        client_side_timers: false,
    }
}

pub fn operator_context() -> PageRenderContext {
    page_context(OperatorRole::Operator)
}

pub struct TestHttpResponse {
    pub status: StatusCode,
    pub headers: axum::http::HeaderMap,
    pub body: String,
}

impl TestHttpResponse {
    pub fn header(&self, name: header::HeaderName) -> &str {
        self.headers.get(name).map(|value| value.to_str().unwrap()).unwrap_or_default()
    }

    #[track_caller]
    pub fn expect(self, status: StatusCode) -> Self {
        assert_eq!(self.status, status, "{}", self.body);
        self
    }

    /// Returns the value of the first form field with this name.
    pub fn field(&self, name: &str) -> String {
        let (_, rest) = self.body.split_once(&format!("name=\"{name}\" value=\"")).expect("the form field exists");
        rest.split('"').next().unwrap_or_default().replace("&amp;", "&")
    }
}

pub struct TestBrowser {
    pub backend: Arc<MockConsoleBackend>,
    pub login_path: String,
    pub router: Router,
}

impl TestBrowser {
    pub fn new(context: PageRenderContext) -> Self {
        let status = SystemStatusView::new(clusters::cluster_view(), vec![clusters::group_view()]);
        let state = MockConsoleBackendState {
            status,
            run: documents::halted(),
            plan: documents::plan(RunbookKind::Planned),
            status_failures: 0,
            rejection: None,
            plans: Vec::new(),
            starts: Vec::new(),
            acts: Vec::new(),
            site_plan: site_moves::plan(),
            site_move: site_moves::progress(),
            site_plans: Vec::new(),
            site_starts: Vec::new(),
            messages: Vec::new(),
        };
        let backend = Arc::new(MockConsoleBackend(Mutex::new(state)));
        let console = WebConsole::new(backend.clone(), RandomSource::from_seed(7), context);
        Self { backend, login_path: console.login_path(), router: console.router() }
    }

    /// Returns a logged-in browser and the base path of its session.
    pub async fn logged_in(context: PageRenderContext) -> (Self, String) {
        let browser = Self::new(context);
        let redirect = browser.get(&browser.login_path).await.expect(StatusCode::SEE_OTHER);
        let base = redirect.header(header::LOCATION).trim_end_matches('/').to_owned();
        (browser, base)
    }

    pub async fn operator() -> (Self, String) {
        Self::logged_in(operator_context()).await
    }

    pub fn state(&self) -> MutexGuard<'_, MockConsoleBackendState> {
        self.backend.0.lock().unwrap()
    }

    /// Makes the plan's target the group's standby, which the plan page selects.
    pub fn plan_for_standby(&self) {
        let plan = &mut self.backend.0.lock().unwrap().plan.plan;
        (plan.old, plan.new) = ("db2".parse().unwrap(), Some("db1".parse().unwrap()));
    }

    pub async fn get(&self, path: &str) -> TestHttpResponse {
        self.request(Request::get(path).header(header::HOST, HOST).body(Body::empty()).unwrap()).await
    }

    /// Types `edits` into the page's form, and presses the button whose label starts with `button`.
    pub async fn press(&self, page: &TestHttpResponse, button: &str, edits: &[(&str, &str)]) -> TestHttpResponse {
        let FormSubmission { is_post, action, fields } = FormSubmission::new(&page.body, button, edits);
        if is_post {
            let fields = Vec::from_iter(fields.iter().map(|(name, value)| (name.as_str(), value.as_str())));
            return self.post(&action, &fields).await;
        }
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        self.get(&format!("{action}?{query}")).await
    }

    /// Submits a same-origin form.
    pub async fn post(&self, path: &str, fields: &[(&str, &str)]) -> TestHttpResponse {
        self.post_from_origin(path, fields, &format!("http://{HOST}")).await
    }

    pub async fn post_from_origin(&self, path: &str, fields: &[(&str, &str)], origin: &str) -> TestHttpResponse {
        let mut form = form_urlencoded::Serializer::new(String::new());
        form.extend_pairs(fields);
        let request = Request::post(path).header(header::HOST, HOST).header(header::ORIGIN, origin);
        let request = request.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        self.request(request.body(Body::from(form.finish())).unwrap()).await
    }

    pub async fn request(&self, request: Request<Body>) -> TestHttpResponse {
        let response = self.router.clone().call(request).await.unwrap();
        let (parts, body) = response.into_parts();
        let body = to_bytes(body, usize::MAX).await.unwrap();
        TestHttpResponse {
            status: parts.status,
            headers: parts.headers,
            body: String::from_utf8(body.to_vec()).unwrap(),
        }
    }
}
