//! Fetches the views that each live page needs, and renders the page.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::http::StatusCode;
use baton_model::{
    ids::{GroupName, RunId},
    outcome::Fault,
};
use baton_status::view::{GroupView, RunView};

use super::{WebConsole, http_status, local_time};
use crate::{
    page::{self, PageBody, PageRenderContext},
    query::PageQuery,
    route::LivePageRoute,
};

/// A run's page needs only the host roles and objectives of its group, which rarely change.
const GROUP_CACHE_TTL: Duration = Duration::from_secs(30);

pub(super) type GroupCache = BTreeMap<GroupName, (Instant, Option<Arc<GroupView>>)>;

impl WebConsole {
    pub(super) async fn page_content(
        &self,
        route: &LivePageRoute,
        query: &PageQuery,
        context: &PageRenderContext,
    ) -> Result<PageBody, Fault> {
        let backend = &self.backend;
        Ok(match route {
            LivePageRoute::Groups => {
                let view = backend.status().await?;
                let run =
                    self.optional_run(page::overview::top_alert_run(&view).filter(|_| view.stale.is_none())).await?;
                page::overview::render(&view, run.as_ref(), context)
            }
            LivePageRoute::Group(group) => {
                let view = backend.group(group).await?;
                if view.stale.is_some() {
                    return Ok(page::group::render(&view, &[], None, context));
                }
                let runs = backend.runs(Some(group)).await?;
                let halted = view.open_run.as_ref().filter(|run| run.is_halted()).map(|run| &run.id);
                page::group::render(&view, &runs, self.optional_run(halted).await?.as_ref(), context)
            }
            LivePageRoute::Run(run) => {
                let (view, group) = (backend.run(run).await?, self.cached_group(&run.group).await?);
                page::run::render(&view, group.as_deref(), query, context)
            }
            LivePageRoute::SiteMove(id) => page::site_move::render(&backend.site_move(id).await?, context),
            LivePageRoute::Runs => page::runs::render(&backend.runs(None).await?, query, local_time(), context),
            LivePageRoute::Hosts => {
                let (hosts, group) = (backend.hosts().await?, self.selected_group(query).await?);
                page::hosts::render(&hosts, group.as_ref(), query, local_time(), context)
            }
        })
    }

    pub(super) async fn selected_group(&self, query: &PageQuery) -> Result<Option<GroupView>, Fault> {
        let Ok(name) = query.get("group").parse() else { return Ok(None) };
        self.backend.group(&name).await.map(Some)
    }

    async fn optional_run(&self, run: Option<&RunId>) -> Result<Option<RunView>, Fault> {
        let Some(run) = run else { return Ok(None) };
        unless_missing(self.backend.run(run).await)
    }

    async fn cached_group(&self, name: &GroupName) -> Result<Option<Arc<GroupView>>, Fault> {
        self.group_cache.lock().retain(|_, (fetched, _)| fetched.elapsed() < GROUP_CACHE_TTL);
        if let Some((_, group)) = self.group_cache.lock().get(name) {
            return Ok(group.clone());
        }
        let group = unless_missing(self.backend.group(name).await)?.map(Arc::new);
        self.group_cache.lock().insert(name.clone(), (Instant::now(), group.clone()));
        Ok(group)
    }
}

fn unless_missing<T>(result: Result<T, Fault>) -> Result<Option<T>, Fault> {
    match result {
        Err(fault) if http_status(&fault) == StatusCode::NOT_FOUND => Ok(None),
        result => result.map(Some),
    }
}
