//! Starts runs from a page: shows the plan and what it costs, and starts exactly what was shown.

use std::{collections::HashMap, sync::Arc, time::Instant};

use axum::{
    extract::{Path, RawForm, RawQuery, State},
    http::StatusCode,
    response::{Html, IntoResponse, Redirect, Response},
};
use baton_model::{
    ids::{GroupName, RunId, RunbookName},
    outcome::Fault,
    plan::Kind,
    runbook::ADOPT,
    view::{GroupView, PlanView, RunbookView},
};
use baton_proto::v1::PlanRequest;

use super::{Console, code, field, has_no_answer, lock, own_clock};
use crate::{
    page::{
        self,
        plan::{Offer, Wanted},
    },
    plan_requests::{self, Shown},
    run_commands::fields,
};

pub(super) async fn plan(
    State(console): State<Arc<Console>>,
    Path((_, group, runbook)): Path<(String, String, String)>,
    RawQuery(query): RawQuery,
) -> Response {
    let (Ok(group), Ok(runbook)) = (group.parse::<GroupName>(), runbook.parse::<RunbookName>()) else {
        return console.absent();
    };
    let wish = plan_requests::request(&group, &runbook, &fields(query.unwrap_or_default().as_bytes()));
    console.show_plan(&group, &runbook, wish, None).await
}

pub(super) async fn start(State(console): State<Arc<Console>>, RawForm(form): RawForm) -> Response {
    let fields = fields(&form);
    let shown = lock(&console.shelf).find(field(&fields, "plan"), Instant::now());
    let Some(shown) = shown else {
        let fault = Fault::new(code::FORGOTTEN, "this plan is too old to be started.", "Plan again, and start that.");
        return console.fault(&fault, "", None);
    };
    let (group, runbook) = (shown.view.plan.group.clone(), shown.view.plan.runbook.clone());
    let wish =
        PlanRequest { reason: field(&fields, "reason").trim().to_owned(), observe: true, ..shown.request.clone() };
    match console.begin(shown, &fields).await {
        Ok(run) => Redirect::to(&console.reader.to(format_args!("run/{run}"))).into_response(),
        // It may have started, so no new plan is offered.
        Err(fault) if has_no_answer(&fault) => console.form_fault(&fault, ("start", &fields), ""),
        // The plan is made again, and the operator types the name again.
        Err(fault) => console.show_plan(&group, &runbook, wish, Some(fault)).await,
    }
}

/// Every group has this runbook. The coordinators list it only if the group's file brings its own.
fn adoption(name: &RunbookName) -> RunbookView {
    RunbookView {
        name: name.clone(),
        kind: Kind::Planned,
        description: String::new(),
        transfers: true,
        asks: Vec::new(),
        practised: None,
        ready: None,
    }
}

impl Console {
    async fn begin(&self, mut shown: Shown, fields: &HashMap<String, String>) -> Result<RunId, Fault> {
        let (id, reason) = (field(fields, "plan"), field(fields, "reason").trim());
        if reason != shown.view.plan.reason {
            let wish = PlanRequest { reason: reason.to_owned(), observe: false, ..shown.request.clone() };
            let again = self.desk.plan(wish).await?;
            shown = shown.because(reason, again)?;
            lock(&self.shelf).renew(id, shown.clone());
        }
        self.desk.start(shown.order(id, field(fields, "typed").trim())).await
    }

    /// `refused` is why the plan before was not started.
    async fn show_plan(
        &self,
        group: &GroupName,
        runbook: &RunbookName,
        mut wish: PlanRequest,
        refused: Option<Fault>,
    ) -> Response {
        let view = match self.desk.group(group).await {
            Ok(view) => view,
            Err(fault) => return self.fault(&fault, "", None),
        };
        let own = view.runbooks.iter().find(|known| known.name == *runbook).cloned();
        let known = own.or_else(|| (runbook.as_str() == ADOPT).then(|| adoption(runbook)));
        let Some(known) = known else { return self.absent() };
        let planned = self.planned(&mut wish, &known).await;
        let (status, refused) = match (&planned, refused) {
            (_, Some(refused)) => (StatusCode::CONFLICT, Some(refused)),
            (Err(fault), None) => (StatusCode::CONFLICT, Some(fault.clone())),
            (Ok(_), None) => (StatusCode::OK, None),
        };
        self.plan_page(&view, &known, wish, planned.ok(), refused.as_ref(), status)
    }

    fn plan_page(
        &self,
        group: &GroupView,
        runbook: &RunbookView,
        request: PlanRequest,
        planned: Option<PlanView>,
        refused: Option<&Fault>,
        status: StatusCode,
    ) -> Response {
        let reader = self.reader();
        let wanted = Wanted { group, runbook, request: &request, now: own_clock() };
        let offer = planned.as_ref().map(|view| Offer { id: &reader.page, view });
        let sheet = page::plan::sheet(&wanted, offer.as_ref(), refused, &reader);
        let html = page::whole(&sheet, None, &reader);
        if let Some(view) = planned {
            lock(&self.shelf).keep(reader.page, Shown { request, view }, Instant::now());
        }
        (status, Html(html)).into_response()
    }

    /// Accepts a loss only if there can be one, because steps may depend on it.
    async fn planned(&self, wish: &mut PlanRequest, runbook: &RunbookView) -> Result<PlanView, Fault> {
        wish.accept_data_loss = runbook.kind == Kind::Forced;
        let view = self.desk.plan(wish.clone()).await?;
        if view.needs_acceptance() == wish.accept_data_loss {
            return Ok(view);
        }
        wish.accept_data_loss = view.needs_acceptance();
        self.desk.plan(wish.clone()).await
    }
}
