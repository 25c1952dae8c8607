//! Previews, starts and controls site moves from the web console.

use std::{sync::Arc, time::Instant};

use axum::{
    extract::{Path, RawForm, RawQuery, State},
    http::StatusCode,
    response::{Html, IntoResponse, Redirect, Response},
};
use baton_model::{ids::SiteMoveId, outcome::Fault};
use baton_status::view::{GroupView, site_move_kind};

use super::{WebConsole, field, http_status, is_unavailable, read_pages::download};
use crate::{
    page::{self, site_move::abort_confirmation, site_plan::SitePlanPage},
    query::PageQuery,
    route::LivePageRoute,
    run_commands::{RunControlCommand, parse_form},
    site_requests::{DisplayedSitePlan, build_site_request, group_request, plan_options},
};

fn parse_id(id: &str) -> Option<SiteMoveId> {
    format!("{}{id}", SiteMoveId::PREFIX).parse().ok()
}

pub(super) async fn plan(State(console): State<Arc<WebConsole>>, RawQuery(query): RawQuery) -> Response {
    console.show_site_plan(&PageQuery::parse(&query.unwrap_or_default()), None).await
}

pub(super) async fn start(State(console): State<Arc<WebConsole>>, RawForm(body): RawForm) -> Response {
    let form = PageQuery::parse(&String::from_utf8_lossy(&body));
    let shown = console.site_plan_cache.lock().find(form.get("plan"), Instant::now());
    let Some(shown) = shown else { return console.plan_expired_page() };

    let started = async { console.backend.start_site(shown.into_start_request(&form)?).await };
    match started.await {
        Ok(view) => Redirect::to(&console.render_context.url(view.id)).into_response(),
        // The move may have started, so offer the same request again instead of a new plan.
        Err(fault) if is_unavailable(&fault) => console.form_error_page(&fault, ("site", &parse_form(&body)), ""),
        Err(fault) => console.show_site_plan(&form, Some(fault)).await,
    }
}

pub(super) async fn progress(
    State(console): State<Arc<WebConsole>>,
    Path((_, id)): Path<(String, String)>,
) -> Response {
    let Some(id) = parse_id(&id) else { return console.not_found_page() };
    console.render_page(LivePageRoute::SiteMove(id), None).await
}

pub(super) async fn submit_command(
    State(console): State<Arc<WebConsole>>,
    Path((_, id)): Path<(String, String)>,
    RawForm(form): RawForm,
) -> Response {
    let Some(id) = parse_id(&id) else { return console.not_found_page() };
    let (fields, back) = (parse_form(&form), id.to_string());
    let command = RunControlCommand::decode(field(&fields, "word"));
    let response = async {
        if command.is_irreversible() {
            let view = console.backend.site_move(&id).await?;
            if view.phase.is_finished() {
                return Ok(Redirect::to(&console.render_context.url(&back)).into_response());
            }
            if let Some(page) = console.ask_to_confirm(&abort_confirmation(&view), &command, &fields) {
                return Ok(page);
            }
        }
        console
            .backend
            .act_on_site(command.build_request(&id, field(&fields, "page"), field(&fields, "reason")))
            .await?;
        Ok(Redirect::to(&console.render_context.url(&back)).into_response())
    };
    response
        .await
        .unwrap_or_else(|fault: Fault| console.form_error_page(&fault, (&format!("{back}/say"), &fields), &back))
}

pub(super) async fn report(
    State(console): State<Arc<WebConsole>>,
    Path((_, name)): Path<(String, String)>,
) -> Response {
    let Some(id) = parse_id(&name) else { return console.not_found_page() };
    let response = async {
        let (view, mut runs) = (console.backend.site_move(&id).await?, Vec::new());
        for own in view.groups.iter().filter(|own| own.summary.is_some()) {
            runs.push((console.backend.run(&own.run).await?, console.backend.group(&own.group).await?));
        }
        Ok(download(
            &format!("site-{name}"),
            page::report::render_site_document(&view, &runs, &console.render_context.zone),
        ))
    };
    response.await.unwrap_or_else(|fault: Fault| console.error_page(&fault, &id.to_string(), None))
}

/// When an operator chooses another runbook for a group, the form still sends the inputs of the previous one.
fn without_foreign_inputs(query: PageQuery, group: &GroupView) -> PageQuery {
    let request = group_request(&query, group.name.as_str());
    let chosen =
        if request.runbook.is_empty() { site_move_kind(build_site_request(&query).forced) } else { &request.runbook };
    let Some(runbook) = group.runbooks.iter().find(|runbook| runbook.name.as_str() == chosen) else { return query };
    let foreign =
        request.inputs.keys().filter(|name| !runbook.inputs.contains_key(*name) && !runbook.asks.contains(name));
    let fields = foreign.flat_map(|name| ["input", "lines"].map(|kind| format!("{}:{kind}.{name}", group.name)));
    fields.fold(query, |query, name| query.with(&name, ""))
}

impl WebConsole {
    /// Renders the preview. `refused` is the reason why the previous plan did not start.
    async fn show_site_plan(&self, form: &PageQuery, refused: Option<Fault>) -> Response {
        let query = plan_options(form);
        let response = async {
            let selected = self.selected_group(&query).await?;
            let query = selected.iter().fold(query, without_foreign_inputs);
            let (status, planned) = tokio::join!(self.backend.status(), self.plan_site(&query, selected.as_ref()));
            let (plan, error) = match planned {
                Ok(plan) => (plan, refused),
                Err(fault) => (None, refused.or(Some(fault))),
            };
            let page = SitePlanPage {
                status: &status?,
                query: &query,
                plan: plan.as_ref(),
                selected: selected.as_ref(),
                error: error.as_ref(),
            };
            let context = self.new_page_context();
            let html = page::render_document(&page.render(&context), None, &context);
            if let Some(plan) = plan {
                self.site_plan_cache.lock().insert(context.page_id, plan, Instant::now());
            }
            Ok((error.as_ref().map_or(StatusCode::OK, http_status), Html(html)).into_response())
        };
        response.await.unwrap_or_else(|fault: Fault| self.error_page(&fault, "", None))
    }

    /// Returns `None` until both sites are chosen.
    async fn plan_site(
        &self,
        query: &PageQuery,
        selected: Option<&GroupView>,
    ) -> Result<Option<DisplayedSitePlan>, Fault> {
        if !query.has("from") || !query.has("to") {
            return Ok(None);
        }
        let request = build_site_request(query);
        let view = self.backend.plan_site(request.clone()).await?;
        Ok(Some(DisplayedSitePlan { query: query.clone(), request, view, selected: selected.cloned() }))
    }
}
