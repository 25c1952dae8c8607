//! Converts the site page's query into a plan request, and a displayed site plan into a start request.
//!
//! A group's options are the fields of the plan page, prefixed with `GROUP:`, plus `runbook` and `except`.

use std::collections::BTreeSet;

use baton_model::{
    outcome::Fault,
    view::{SitePlanView, site_move_kind},
};
use baton_proto::v1::{PlanRequest, ShownPlan, SiteGroupOptions, SitePlanRequest, SiteStartRequest};

use crate::{
    format::shell_quote,
    plan_requests::{build_plan_request, format_options, plan_out_of_date},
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
        ..SitePlanRequest::default()
    }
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
}

impl DisplayedSitePlan {
    /// The reason is part of each digest. They are computed here, because planning again would wait for a lost site.
    pub(crate) fn into_start_request(mut self, id: &str, reason: &str, typed: &str) -> Result<SiteStartRequest, Fault> {
        // The coordinators would start a failover anyway, and leave the groups at risk behind.
        if self.request.accept_data_loss && typed != self.request.from {
            let message =
                format!("data loss was not accepted: expected the site name {:?}, got {typed:?}.", self.request.from);
            return Err(Fault::new(
                btn::WRONG_GROUP_TYPED,
                message,
                "Review the estimates, and type the name of the site.",
            ));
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
