//! Converts the site page's query into a plan request, and a displayed site plan into a start request.
//!
//! A group's options are the fields of the plan page, prefixed with `GROUP:`, plus `runbook` and `except`.

use std::collections::BTreeSet;

use baton_model::outcome::Fault;
use baton_proto::v1::{PlanRequest, ShownPlan, SiteGroupOptions, SitePlanRequest, SiteStartRequest};
use baton_status::view::{GroupView, SitePlanView, site_move_kind};

use crate::{
    format::shell_quote,
    health,
    plan_requests::{
        ACCEPT_FIELD, build_plan_request, check_typed_name, format_options, has_same_options, options_changed,
        plan_out_of_date,
    },
    query::PageQuery,
};

pub(crate) fn group_request(query: &PageQuery, group: &str) -> PlanRequest {
    let own = query.under(&format!("{group}:"));
    build_plan_request(group, own.get("runbook"), &own)
}

pub(crate) fn build_site_request(query: &PageQuery) -> SitePlanRequest {
    let groups: BTreeSet<_> = query.iter().filter_map(|(name, _)| Some(name.split_once(':')?.0.to_owned())).collect();
    let (except, moving): (Vec<_>, Vec<_>) =
        groups.into_iter().partition(|group| query.has(&format!("{group}:except")));
    let options = moving.into_iter().map(|groups| {
        let PlanRequest { runbook, to, inputs, overrides, .. } = group_request(query, &groups);
        SiteGroupOptions { groups, runbook, to, inputs, overrides }
    });
    SitePlanRequest {
        from: query.get("from").to_owned(),
        to: query.get("to").to_owned(),
        forced: query.get("kind") == "failover",
        except,
        options: options.collect(),
        reason: query.get("reason").trim().to_owned(),
        observe: true,
        accept_data_loss: query.has(ACCEPT_FIELD),
        ..SitePlanRequest::default()
    }
}

/// The sites and the kind of move. A form sends those that its other options were chosen for, as the field `chosen_for`.
pub(crate) fn describe_sites(query: &PageQuery) -> String {
    ["from", "to", "kind"].map(|name| query.get(name)).join("/")
}

/// Returns the options of a submitted form. After a change of the sites, only the excluded groups remain: other options
/// can name a member or runbook that does not fit, and data loss was accepted for another move.
pub(crate) fn plan_options(form: &PageQuery) -> PageQuery {
    let has_same_sites = !form.has("chosen_for") || form.get("chosen_for") == describe_sites(form);
    let kept = form.iter().filter(|(name, _)| match *name {
        "plan" | "typed" | "chosen_for" => false,
        "from" | "to" | "kind" | "reason" => true,
        name => has_same_sites || name.ends_with(":except"),
    });
    kept.fold(PageQuery::default(), |query, (name, value)| query.with(name, value))
}

/// Builds the request that starts exactly the plans of `shown`. `accepted` is the site name that the operator typed.
pub fn start_request(
    request_id: String,
    plan: SitePlanRequest,
    shown: &SitePlanView,
    accepted: &str,
) -> SiteStartRequest {
    let plans = shown.groups.iter().map(|group| {
        let estimate = group.preview.bill.as_ref();
        let estimate = estimate.map(|own| serde_json::to_vec(own).expect("a data-loss estimate serializes to JSON"));
        let digest = group.preview.digest.0.clone();
        (group.group.to_string(), ShownPlan { digest, data_loss_estimate: estimate.unwrap_or_default().into() })
    });
    let blocked =
        shown.blocked.iter().map(|(group, fault)| (group.to_string(), format!("{} {}", fault.code, fault.message)));
    SiteStartRequest {
        request_id,
        plan: Some(plan),
        shown: plans.collect(),
        accepted_data_loss: accepted.to_owned(),
        shown_blocked: blocked.collect(),
    }
}

/// A site plan that has been displayed to an operator.
#[derive(Clone)]
pub struct DisplayedSitePlan {
    pub query: PageQuery,
    pub request: SitePlanRequest,
    pub view: SitePlanView,
    /// The group whose options are open.
    pub selected: Option<GroupView>,
}

impl DisplayedSitePlan {
    /// Whether a group can lose data although the operator has not chosen the variant that accepts it.
    pub(crate) fn lacks_consent(&self) -> bool {
        !self.request.accept_data_loss && !self.view.groups_at_risk().is_empty()
    }

    /// Whether the submitted form asks for this plan.
    fn matches(&self, form: &PageQuery) -> bool {
        let is_selected = |name: &str| self.selected.as_ref().is_some_and(|group| group.name.as_str() == name);
        let [shown, submitted] = [&self.query, form].map(|query| {
            let mut request = SitePlanRequest { reason: String::new(), ..build_site_request(query) };
            request.options.retain(|options| !is_selected(&options.groups));
            request
        });
        shown == submitted && self.selected.iter().all(|group| self.matches_open_options(group, form))
    }

    fn matches_open_options(&self, group: &GroupView, form: &PageQuery) -> bool {
        let [shown, submitted] = [&self.query, form].map(|query| group_request(query, group.name.as_str()));
        let chosen = if shown.runbook.is_empty() { site_move_kind(self.view.forced) } else { &shown.runbook };
        let runbook = group.runbooks.iter().find(|runbook| runbook.name.as_str() == chosen);
        let declared = runbook.map(|runbook| runbook.inputs.clone()).unwrap_or_default();
        let only_standby = match Vec::from_iter(health::standbys(group))[..] {
            [member] => member.name.as_str(),
            _ => "",
        };
        shown.runbook == submitted.runbook && has_same_options([&shown, &submitted], &declared, only_standby)
    }

    /// The reason is part of each digest. They are computed here, because planning again would wait for a lost site.
    pub(crate) fn into_start_request(mut self, form: &PageQuery) -> Result<SiteStartRequest, Fault> {
        let [id, reason, typed] = ["plan", "reason", "typed"].map(|name| form.get(name).trim());
        if !self.matches(form) {
            return Err(options_changed());
        }

        // The coordinators would start a failover anyway, and leave the groups at risk behind.
        let typed = if self.request.accept_data_loss { typed } else { "" };
        if self.request.accept_data_loss || self.lacks_consent() {
            check_typed_name("site", &self.request.from, typed)?;
        }

        let previews = self.view.groups.iter_mut().map(|group| &mut group.preview);
        for preview in previews.filter(|preview| preview.plan.reason != reason) {
            // Coordinators of another version may compute another digest. They then plan again, with the reason.
            if preview.plan.digest() != preview.digest {
                return Err(plan_out_of_date());
            }
            reason.clone_into(&mut preview.plan.reason);
            preview.digest = preview.plan.digest();
        }
        let request = SitePlanRequest { reason: reason.to_owned(), ..self.request };
        Ok(start_request(id.to_owned(), request, &self.view, typed))
    }

    /// Returns the equivalent CLI command.
    pub(crate) fn command(&self) -> String {
        let SitePlanView { from, to, forced, .. } = &self.view;
        let mut command = format!("baton {} --from {from} --to {to}", site_move_kind(*forced));
        command.extend(self.request.except.iter().map(|group| format!(" --except {}", shell_quote(group))));
        for SiteGroupOptions { groups, runbook, to, inputs, overrides } in &self.request.options {
            for (option, value) in [("--runbook", runbook), ("--member", to)] {
                command += &format_options(option, "", (!value.is_empty()).then_some((groups, value)));
            }
            for (option, values) in [("--input", inputs), ("--override", overrides)] {
                command += &format_options(option, &format!("{groups}:"), values);
            }
        }
        command + if self.request.accept_data_loss { " --reason … --accept-data-loss" } else { " --reason …" }
    }
}
