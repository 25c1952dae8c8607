//! The fields for a runbook's target, inputs and overrides. [`crate::plan_requests`] reads them back.

use std::collections::BTreeSet;

use baton_model::{
    outcome::Fault,
    runbook::{MOVED_GUARD, RunbookInput, RunbookInputType, STANDBY_GUARD},
};
use baton_proto::v1::PlanRequest;
use baton_status::view::{GroupView, MemberView, RunbookView};
use maud::{Html, html};
use serde_json::Value;

use super::PageRenderContext;
use crate::{health, plan_requests::input_error};

const LEASE_GUARD: &str = "lease";

pub struct RunbookForm<'a> {
    pub group: &'a GroupView,
    pub runbook: &'a RunbookView,
    /// The values to fill in.
    pub request: &'a PlanRequest,
    /// Precedes each field's name. A site move has one for each group.
    pub prefix: &'a str,
}

impl RunbookForm<'_> {
    pub fn url(&self, context: &PageRenderContext) -> String {
        context.url(format_args!("group/{}/plan/{}", self.group.name, self.runbook.name))
    }

    /// With `only_ready`, other standbys are disabled. The plan page offers them, together with the override.
    pub fn render_target(&self, only_ready: bool) -> Html {
        let standbys = health::standbys(self.group);
        let is_offered = |member: &MemberView| {
            !only_ready || member.way_back_moves || health::standby(member).tone.problem().is_none()
        };
        let is_obvious = self.runbook.transfers && standbys.clone().filter(|member| is_offered(member)).count() == 1;
        html! {
            label.field {
                span { @if self.runbook.transfers { "New primary" } @else { "Target" } }
                select name={ (self.prefix) "to" } {
                    @if !is_obvious { option value="" { "Chosen by the runbook" } }
                    @for member in standbys {
                        @let is_selected = member.name.as_str() == self.request.to || (is_obvious && is_offered(member));
                        option value=(member.name) selected[is_selected] disabled[!is_offered(member)] {
                            (describe_member(member))
                        }
                    }
                }
            }
        }
    }

    pub fn render_inputs(&self, only_required: bool) -> Html {
        let RunbookView { inputs, asks, .. } = self.runbook;
        // A request may name an input that the runbook does not declare.
        let untyped = RunbookInput {
            kind: RunbookInputType::String,
            required: false,
            default: None,
            description: String::new(),
            choices: Vec::new(),
        };
        let names = inputs.keys().chain(asks).chain(self.request.inputs.keys());
        let names: BTreeSet<_> = names.map(|name| (!asks.contains(name), name)).collect();
        html! {
            @for (is_optional, name) in names {
                @if !(is_optional && only_required) {
                    (self.render_input(name, inputs.get(name).unwrap_or(&untyped), !is_optional))
                }
            }
        }
    }

    fn render_input(&self, name: &str, input: &RunbookInput, is_required: bool) -> Html {
        let (field, error) =
            (format!("{}input.{name}", self.prefix), input_error(self.group, self.runbook, self.request, name));
        let default = input.default.as_ref().map(format_value).unwrap_or_default();
        let given = self.request.inputs.get(name).filter(|text| !text.is_empty());
        let value = given
            .map_or(default.clone(), |text| input.parse_value(text).map_or(text.clone(), |value| format_value(&value)));
        // A site move can start without this group, so the browser must not demand its inputs.
        let is_demanded = is_required && self.prefix.is_empty();
        let invalid = error.as_ref().map(|_| "true");
        let help = html! {
            small { (input.description) } @if let Some(error) = &error { small.toned.crit role="alert" { (error) } }
        };
        let menu = |options: Vec<(&str, String)>| {
            html! {
                select name=(field) required[is_demanded] aria-invalid=[invalid] {
                    @if input.default.is_none() {
                        option value="" { @if is_required { "Choose…" } @else { "Not set" } }
                    }
                    @for (option, label) in options {
                        option value=(option) selected[option == value] {
                            (label) @if option == default { " (default)" }
                        }
                    }
                }
            }
        };
        let control = match input.kind {
            RunbookInputType::Boolean if input.default.is_some() => {
                return html! {
                    label.check {
                        // A browser sends nothing for a cleared checkbox.
                        input type="hidden" name=(field) value="false";
                        input type="checkbox" name=(field) value="true" checked[value == "true"];
                        span { b { (name) } (help) }
                    }
                };
            }
            // Without a default, a cleared checkbox would answer for the operator.
            RunbookInputType::Boolean => menu(["true", "false"].map(|value| (value, value.to_owned())).to_vec()),
            RunbookInputType::Choice => {
                menu(input.choices.iter().map(|choice| (choice.as_str(), choice.clone())).collect())
            }
            RunbookInputType::Member => {
                menu(self.group.members.iter().map(|member| (member.name.as_str(), describe_member(member))).collect())
            }
            RunbookInputType::List => html! {
                @if input.default.is_some() { input type="hidden" name=(field) value="[]"; }
                textarea name={ (self.prefix) "lines." (name) } rows="3" required[is_demanded] placeholder="One value per line" {
                    (value)
                }
            },
            // A text field would drop the line breaks.
            RunbookInputType::String if value.contains('\n') => html! {
                textarea name=(field) rows="3" required[is_demanded] placeholder=(default) { "\n" (value) }
            },
            RunbookInputType::Integer | RunbookInputType::String => html! {
                @let kind = if input.kind == RunbookInputType::Integer && error.is_none() { "number" } else { "text" };
                input type=(kind) name=(field) value=(value) placeholder=(default) required[is_demanded] aria-invalid=[invalid] autocomplete="off";
            },
        };
        html! { label.field { span { (name) @if is_required { " " small { "required" } } } (control) (help) } }
    }

    /// Renders a field for each override that is in use or would lift one of `blockers`. The others are collapsed.
    pub fn render_overrides<'f>(&self, blockers: impl IntoIterator<Item = &'f Fault>) -> Html {
        let mut guards: BTreeSet<&str> = self.request.overrides.keys().map(String::as_str).collect();
        let lifting: Vec<_> = blockers.into_iter().map(lifting_guard).collect();
        guards.extend(lifting.iter().flatten());
        html! {
            @for guard in guards {
                label.field {
                    span { "Override the " code { (guard) } " check" }
                    input name={ (self.prefix) "override." (guard) } value=[self.request.overrides.get(guard)] autocomplete="off";
                    small {
                        @if guard == LEASE_GUARD { "Only if the old primary is off: say how you know. " }
                        @else { "Say why this is safe. " }
                        "Leave it empty to keep the check."
                    }
                }
            }
            // A blocker does not say which of the runbook's own checks raised it.
            details.wide-field open[lifting.contains(&None)] {
                summary.muted { "Other safety checks" }
                div.body.fields {
                    label.field {
                        span { "Safety check to override" }
                        @if self.runbook.guards.is_empty() {
                            input name={ (self.prefix) "guard" } autocomplete="off";
                        } @else {
                            select name={ (self.prefix) "guard" } {
                                option value="" { "None" } @for guard in &self.runbook.guards { option { (guard) } }
                            }
                        }
                    }
                    label.field {
                        span { "Why this is safe" } input name={ (self.prefix) "because" } autocomplete="off";
                    }
                }
            }
        }
    }
}

fn lifting_guard<'a>(blocker: &Fault) -> Option<&'a str> {
    match blocker.code.as_str() {
        btn::WINDOW_CLOSED => Some("window"),
        btn::MEMBER_DETACHED => Some("detached"),
        btn::OLD_PRIMARY_UNFENCED => Some(LEASE_GUARD),
        btn::STANDBY_NOT_READY => Some(STANDBY_GUARD),
        btn::ROLE_MOVED_EXTERNALLY => Some(MOVED_GUARD),
        _ => None,
    }
}

fn describe_member(member: &MemberView) -> String {
    let state = if member.primary { "primary".to_owned() } else { health::standby(member).label.to_lowercase() };
    [member.name.as_str()].into_iter().chain(member.site.as_deref()).chain([&*state]).collect::<Vec<_>>().join(" · ")
}

fn format_value(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(format_value).collect::<Vec<_>>().join("\n"),
        other => other.to_string(),
    }
}
