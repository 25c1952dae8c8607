//! The read-only pages, and the event stream that keeps them up to date.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{
    extract::{Path, RawQuery, State},
    http::header,
    response::{Html, IntoResponse, Redirect, Response, Sse, sse::Event},
};
use baton_model::{
    ids::{GroupName, HostName, RunId},
    outcome::Fault,
};
use tokio_stream::StreamExt as _;

use super::{WebConsole, field, local_time};
use crate::{
    page::{self, PageRenderContext},
    query::PageQuery,
    route::LivePageRoute,
    run_commands::parse_form,
    stream,
};

/// The browser then reconnects, so that an open page does not outlast the person's session or identity directory.
const TEAM_STREAM_LIFETIME: Duration = Duration::from_secs(60);
const RECONNECT_DELAY: Duration = Duration::from_millis(250);

pub(super) async fn groups(State(console): State<Arc<WebConsole>>) -> Response {
    console.render_page(LivePageRoute::Groups, None).await
}

pub(super) async fn group(
    State(console): State<Arc<WebConsole>>,
    Path((_, group)): Path<(String, String)>,
) -> Response {
    match group.parse::<GroupName>() {
        Ok(group) => console.render_page(LivePageRoute::Group(group), None).await,
        Err(_) => console.not_found_page(),
    }
}

pub(super) async fn run(
    State(console): State<Arc<WebConsole>>,
    Path((_, run)): Path<(String, String)>,
    RawQuery(query): RawQuery,
) -> Response {
    match run.parse::<RunId>() {
        Ok(run) => console.render_page(LivePageRoute::Run(run), query).await,
        Err(_) => console.not_found_page(),
    }
}

pub(super) async fn back_to_run(
    State(console): State<Arc<WebConsole>>,
    Path((_, run)): Path<(String, String)>,
) -> Response {
    match run.parse::<RunId>() {
        Ok(run) => Redirect::to(&console.render_context.url(format_args!("run/{run}"))).into_response(),
        Err(_) => console.not_found_page(),
    }
}

pub(super) async fn runs(State(console): State<Arc<WebConsole>>, RawQuery(query): RawQuery) -> Response {
    console.render_page(LivePageRoute::Runs, query).await
}

pub(super) async fn hosts(State(console): State<Arc<WebConsole>>, RawQuery(query): RawQuery) -> Response {
    console.render_page(LivePageRoute::Hosts, query).await
}

/// Serves the drills page, which shows when each failover runbook last succeeded. The page has no live updates, because
/// it rarely changes and rendering it requires fetching all runs.
pub(super) async fn drills(State(console): State<Arc<WebConsole>>) -> Response {
    let both = async { Ok::<_, Fault>((console.backend.status().await?, console.backend.runs(None).await?)) };
    match both.await {
        Ok((view, runs)) => {
            let reader = console.new_page_context();
            let sheet = page::drills::render(&view.groups, &runs, view.cluster.now, &reader);
            Html(page::render_document(&sheet, None, &reader)).into_response()
        }
        Err(fault) => console.error_page(&fault, "", None),
    }
}

pub(super) async fn help(State(console): State<Arc<WebConsole>>) -> Response {
    let reader = console.new_page_context();
    Html(page::render_document(&page::help::render(local_time(), &reader), None, &reader)).into_response()
}

pub(super) async fn help_for_code(
    State(console): State<Arc<WebConsole>>,
    Path((_, code)): Path<(String, String)>,
) -> Response {
    let reader = console.new_page_context();
    match page::help::render_code(&code, local_time(), &reader) {
        Some(sheet) => Html(page::render_document(&sheet, None, &reader)).into_response(),
        // The error code may be unknown to this binary because it comes from a newer coordinator or agent.
        None => {
            let message = format!("error code {code:?} is not in this version's manual.");
            let remedy = "Look it up in the manual of the coordinators' version.";
            console.error_page(&Fault::new(btn::NO_SUCH_PAGE, message, remedy), "help", None)
        }
    }
}

pub(super) async fn output(
    State(console): State<Arc<WebConsole>>,
    Path((_, run)): Path<(String, String)>,
    RawQuery(query): RawQuery,
) -> Response {
    let query = parse_form(query.unwrap_or_default().as_bytes());
    let (step, host) = (field(&query, "step"), field(&query, "host").parse::<HostName>());
    let (Ok(run), Ok(host)) = (run.parse::<RunId>(), host) else { return console.not_found_page() };
    match console.backend.output(&run, step, &host).await {
        Ok(output) => {
            let reader = console.new_page_context();
            let sheet = page::output::render(&run, step, &host, &output, local_time(), &reader);
            Html(page::render_document(&sheet, None, &reader)).into_response()
        }
        Err(fault) => console.error_page(&fault, &format!("run/{run}"), None),
    }
}

/// Serves a report as a download. It is not shown inline, because the content security policy forbids its embedded
/// stylesheet.
pub(super) fn download(name: &str, file: String) -> Response {
    ([(header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}.html\""))], Html(file)).into_response()
}

pub(super) async fn report(State(console): State<Arc<WebConsole>>, Path((_, run)): Path<(String, String)>) -> Response {
    let Ok(run) = run.parse::<RunId>() else { return console.not_found_page() };
    let document = async {
        let view = console.backend.run(&run).await?;
        let group = console.backend.group(&run.group).await?;
        let runs = console.backend.runs(Some(&run.group)).await?;
        Ok::<_, Fault>(page::report::render_document(&view, &group, &runs, &console.render_context.zone))
    };
    match document.await {
        Ok(document) => download(&run.to_string(), document),
        Err(fault) => console.error_page(&fault, &format!("run/{run}"), None),
    }
}

pub(super) async fn live(
    State(console): State<Arc<WebConsole>>,
    Path((_, route)): Path<(String, String)>,
    RawQuery(query): RawQuery,
) -> Response {
    let Ok(route) = route.parse::<LivePageRoute>() else { return console.not_found_page() };
    let query = PageQuery::parse(&query.unwrap_or_default());
    let (page, query) = (query.get("page").to_owned(), query.with("page", ""));
    let reader = PageRenderContext { page_id: page, client_side_timers: true, ..console.render_context.clone() };
    // Refresh a run page more often than other pages, because runs change faster than groups.
    let interval = if matches!(route, LivePageRoute::Run(_) | LivePageRoute::SiteMove(_)) {
        Duration::from_secs(1)
    } else {
        Duration::from_secs(2)
    };
    let (zone, is_team, opened) = (reader.zone.clone(), console.team_origin.is_some(), Instant::now());
    let refresh = move || {
        let (console, route, query, reader) = (console.clone(), route.clone(), query.clone(), reader.clone());
        async move {
            console.record_activity();
            console.page_content(&route, &query, &reader).await.map_err(|fault| fault.message)
        }
    };
    let events = stream::live_updates(refresh, interval, zone);
    if !is_team {
        return Sse::new(events).into_response();
    }
    let events = events.take_while(move |_| opened.elapsed() < TEAM_STREAM_LIFETIME);
    Sse::new(tokio_stream::once(Ok(Event::default().retry(RECONNECT_DELAY))).chain(events)).into_response()
}
