//! Renders the verdict and the forecast: in full for one group, and as a summary of all groups.

use std::collections::BTreeMap;

use baton_encoding::join_truncated;
use baton_status::{
    forecast::DataLoss,
    verdict::{GroupVerdict, ServiceState},
    view::GroupView,
};

use super::{
    line::{StyledLine, draw_all},
    style::{OutputStyle, TextColor},
    text,
};

/// Maximum number of groups that the summary lists by name for one verdict.
const NAMED_MAX: usize = 3;

fn draw(paint: TextColor, message: &str, style: &OutputStyle) -> String {
    draw_all(&StyledLine::new(0).with(paint, text::one_line(message)).wrap(2, style), style)
}

pub fn lines(view: &GroupView, style: &OutputStyle) -> String {
    let GroupVerdict { service, cause, .. } = GroupVerdict::of(view);
    let paint = match service {
        ServiceState::Serving | ServiceState::PrimaryUp => TextColor::Good,
        ServiceState::NoProbes => TextColor::Dim,
        ServiceState::Degraded | ServiceState::Unknown | ServiceState::Unconfirmed => TextColor::Warn,
        ServiceState::NoCommits | ServiceState::Down | ServiceState::SplitBrain | ServiceState::RoleConflict => {
            TextColor::Bad
        }
    };
    let cause = cause.map(|cause| format!(": {cause}")).unwrap_or_default();
    let forecasts = view.forecast.iter().map(|forecast| {
        let paint = if forecast.outcome.data_loss == Some(DataLoss::None) { TextColor::Plain } else { TextColor::Warn };
        draw(paint, &forecast.to_string(), style)
    });
    draw(paint, &format!("service: {}{cause}", service.label()), style) + &forecasts.collect::<String>()
}

/// Lists the groups by their service and by their protection, such as `service: serving (orders, shop); down (pom)`.
pub fn summary(groups: &[GroupView], style: &OutputStyle) -> String {
    let line = |title: &str, label: fn(GroupVerdict) -> &'static str| {
        let mut names: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for group in groups {
            names.entry(label(GroupVerdict::of(group))).or_default().push(group.name.as_str());
        }
        let parts = names.into_iter().map(|(label, names)| format!("{label} ({})", join_truncated(names, NAMED_MAX)));
        draw(TextColor::Plain, &format!("{title}: {}", parts.collect::<Vec<_>>().join("; ")), style)
    };
    let service = line("service", |verdict| verdict.service.label());
    format!("\n{service}{}", line("failover after a host loss", |verdict| verdict.protection.label()))
}
