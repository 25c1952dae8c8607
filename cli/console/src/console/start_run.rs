//! Starts runs from the web console. The operator first sees the plan and its possible data loss, and the run then
//! executes exactly that plan.

use std::{sync::Arc, time::Instant};

use axum::{
    extract::{Path, RawForm, RawQuery, State},
    http::StatusCode,
    response::{Html, IntoResponse, Redirect, Response},
};
use baton_model::{
    ids::{GroupName, RunbookName},
    outcome::Fault,
    plan::RunbookKind,
    runbook::{ADOPT, CATCH_UP},
};
use baton_proto::v1::PlanRequest;
use baton_status::view::{PlanView, RunbookView};

use super::{WebConsole, is_unavailable, local_time};
use crate::{
    page::{
        self,
        plan::{CachedRunPlan, PlanPageParams},
    },
    plan_requests::{self, DisplayedPlan},
    query::PageQuery,
    run_commands::parse_form,
};

pub(super) async fn plan(
    State(console): State<Arc<WebConsole>>,
    Path((_, group, runbook)): Path<(String, String, String)>,
    RawQuery(query): RawQuery,
) -> Response {
    let (Ok(group), Ok(runbook)) = (group.parse::<GroupName>(), runbook.parse::<RunbookName>()) else {
        return console.not_found_page();
    };
    console.show_plan(&group, &runbook, &PageQuery::parse(&query.unwrap_or_default()), None).await
}

pub(super) async fn start(State(console): State<Arc<WebConsole>>, RawForm(body): RawForm) -> Response {
    let form = PageQuery::parse(&String::from_utf8_lossy(&body));
    let shown = console.plan_cache.lock().find(form.get("plan"), Instant::now());
    let Some(shown) = shown else { return console.plan_expired_page() };
    let (group, runbook) = (shown.view.plan.group.clone(), shown.view.plan.runbook.clone());

    match console.start_shown_plan(shown, &form).await {
        Ok(page) => Redirect::to(&console.render_context.url(page)).into_response(),
        // The coordinators did not answer, so the run may have started. Offer to retry the same request instead of
        // showing a new plan.
        Err(fault) if is_unavailable(&fault) => console.form_error_page(&fault, ("start", &parse_form(&body)), ""),
        // The run was refused. Show the error with a new plan, which the operator must confirm again.
        Err(fault) => console.show_plan(&group, &runbook, &form, Some(fault)).await,
    }
}

/// Describes a built-in runbook. The coordinators list one only if the group file defines its own version.
fn builtin_runbook(name: &RunbookName) -> Option<RunbookView> {
    let (kind, transfers) = match name.as_str() {
        ADOPT => (RunbookKind::Planned, true),
        CATCH_UP => (RunbookKind::Maintenance, false),
        _ => return None,
    };
    Some(RunbookView {
        name: name.clone(),
        kind,
        description: String::new(),
        transfers,
        asks: Vec::new(),
        practised: None,
        ready: None,
        inputs: Default::default(),
        guards: Vec::new(),
    })
}

impl WebConsole {
    /// Returns the path of the page that shows the result.
    async fn start_shown_plan(&self, mut shown: DisplayedPlan, form: &PageQuery) -> Result<String, Fault> {
        let typed = shown.check_form(form, &self.render_context.zone)?;

        let (id, reason) = (form.get("plan"), form.get("reason").trim());
        if reason != shown.view.plan.reason {
            let plan_request = PlanRequest { reason: reason.to_owned(), observe: false, ..shown.request.clone() };
            let replanned = self.backend.plan(plan_request).await?;
            shown = shown.with_reason(reason, replanned)?;
            self.plan_cache.lock().update(id, shown.clone());
        }
        if let Some(command) = shown.group_command(id) {
            return self.backend.act_on_group(command).await.map(|()| format!("group/{}", shown.request.group));
        }
        let run = self.backend.start(shown.start_request(id, typed)).await?;
        Ok(format!("run/{run}"))
    }

    /// Renders the plan page. `refused` is the reason why the previous plan did not start.
    async fn show_plan(
        &self,
        group: &GroupName,
        runbook: &RunbookName,
        form: &PageQuery,
        refused: Option<Fault>,
    ) -> Response {
        let view = match self.backend.group(group).await {
            Ok(view) => view,
            Err(fault) => return self.error_page(&fault, "", None),
        };
        if let Some(stale) = &view.stale {
            return self.error_page(&stale.fault(), "", None);
        }
        let own = view.runbooks.iter().find(|known| known.name == *runbook).cloned();
        let known = own.or_else(|| builtin_runbook(runbook));
        let Some(known) = known else { return self.not_found_page() };

        let is_drill =
            form.has("drill") && view.tests.drill_schedule.as_ref().is_some_and(|drills| drills.there == *runbook);
        let options = if is_drill { &PageQuery::of("reason", form.get("reason")) } else { form };
        let at = plan_requests::parse_start_time(options.get("at"), &self.render_context.zone);
        let mut request = plan_requests::build_plan_request(group.as_str(), runbook.as_str(), options);
        request.at_unix_ms = at.as_ref().map_or(0, |at| *at);
        let render = |request: &PlanRequest, planned: Option<PlanView>, refused: Option<&Fault>, status: StatusCode| {
            let start_at = options.get("at");
            let page = PlanPageParams { group: &view, runbook: &known, request, start_at, is_drill, now: local_time() };
            self.plan_page(&page, planned, refused, status)
        };

        let is_invalid = at.is_err()
            || request.inputs.keys().any(|name| plan_requests::input_error(&view, &known, &request, name).is_some());
        if is_invalid || known.asks.iter().any(|name| !request.inputs.contains_key(name)) {
            let status = if is_invalid { StatusCode::CONFLICT } else { StatusCode::OK };
            return render(&request, None, at.err().or(refused).as_ref(), status);
        }

        // The form sends the defaults too, which would only lengthen the displayed command.
        request.inputs.retain(|name, text| {
            known.inputs.get(name).is_none_or(|input| input.parse_value(text).ok() != input.default)
        });
        let planned = self.backend.plan(request.clone()).await;
        let (status, refused) = match (&planned, refused) {
            (_, Some(refused)) => (StatusCode::CONFLICT, Some(refused)),
            (Err(fault), None) if fault.code == btn::AMBIGUOUS_TARGET => (StatusCode::OK, Some(fault.clone())),
            (Err(fault), None) => (StatusCode::CONFLICT, Some(fault.clone())),
            (Ok(_), None) => (StatusCode::OK, None),
        };
        render(&request, planned.ok(), refused.as_ref(), status)
    }

    fn plan_page(
        &self,
        wanted: &PlanPageParams,
        planned: Option<PlanView>,
        refused: Option<&Fault>,
        status: StatusCode,
    ) -> Response {
        let reader = self.new_page_context();
        let offer = planned.as_ref().map(|view| CachedRunPlan { id: &reader.page_id, view });
        let sheet = page::plan::render(wanted, offer.as_ref(), refused, &reader);
        let html = page::render_document(&sheet, None, &reader);
        if let Some(view) = planned {
            let (request, inputs) = (wanted.request.clone(), wanted.runbook.inputs.clone());
            let shown = DisplayedPlan { request, view, inputs, is_drill: wanted.is_drill };
            self.plan_cache.lock().insert(reader.page_id, shown, Instant::now());
        }
        (status, Html(html)).into_response()
    }
}
