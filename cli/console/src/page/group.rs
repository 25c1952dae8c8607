//! One group: its members side by side with what runs on their hosts, what can be done with it, and its past.

use baton_model::{
    assignment::Health,
    matter::{self, Grade},
    plan::Kind,
    readiness::Readiness,
    replication::{Assessment, MemberReplication},
    time::{Moment, shown},
    view::{ComponentView, GroupView, HostView, MemberView, ReadinessView, RunSummary, RunbookView},
};
use maud::{Markup, html};

use super::{Part, Reader, Sheet, Sign, groups::way};

const RUNS_MAX: usize = 12;
const RECORD_MAX: usize = 12;

/// `runs`: all of this group, the newest first.
pub fn sheet(view: &GroupView, runs: &[RunSummary], reader: &Reader) -> Sheet {
    let below = html! {
        div.cols {
            div { (runbooks(view, reader)) (unlike(view, reader)) (alerts(view, reader)) }
            aside { (before(runs, view.now, reader)) (record(view, reader)) }
        }
    };
    let parts = vec![
        Part { id: "group", markup: head(view, reader) },
        Part { id: "members", markup: members(view) },
        Part { id: "below", markup: below },
    ];
    Sheet { title: view.name.to_string(), now: view.now, is_typed_in: false, parts }
}

fn head(view: &GroupView, reader: &Reader) -> Markup {
    // Worked out here, because coordinators of older versions do not send them.
    let matters = matter::of_group(view);
    let is_mild = matters.first().is_some_and(|matter| matter.grade == Grade::Warning);
    html! {
        section.sheet.first.mild[is_mild].calm[matters.is_empty()] {
            div.head {
                h1 { (view.name) }
                span.soft {
                    (view.description) @if let Some(product) = &view.product { " (" (product) ")" }
                    " · " (view.primary) " is primary since " (reader.at(view.primary_since, view.now))
                    " · epoch " (view.epoch) ", revision " (view.revision)
                }
            }
            @if let Some(run) = &view.open_run {
                p.do { a.button.main href=(reader.to(format_args!("run/{}", run.id))) { (run.id) " is " (run.phase) } }
            }
            @if let Some(automatic) = &view.automatic {
                p.soft {
                    "automatic failover is " (automatic.mode) @if automatic.paused.is_some() { ", and paused" }
                    @if !automatic.what.is_empty() { ": " (automatic.what) }
                }
            }
            @if matters.is_empty() { p { (Sign::Well) " Baton knows of nothing that needs a person" } }
            ul.matters {
                @for matter in &matters {
                    li {
                        (Sign::from(matter.grade))
                        span {
                            (matter.says)
                            @if let Some((page, does)) = way(matter, std::slice::from_ref(view), reader) { " " a href=(page) { (does) } }
                            @if let Some(command) = &matter.command { code { (command) } }
                        }
                        span.when { @if let Some(since) = matter.since { "since " (reader.at(since, view.now)) } }
                    }
                }
            }
        }
    }
}

/// Side by side, and beside them the hosts of no member, by what they are to the group.
fn members(view: &GroupView) -> Markup {
    html! {
        div.sites {
            @for member in &view.members { (card(member, view)) }
            @for (role, hosts) in &view.roles {
                section.sheet.site {
                    h2 { (role) " " span.soft { "of no member" } }
                    table { @for host in hosts { (host_rows(host, view)) } }
                }
            }
        }
    }
}

fn card(member: &MemberView, view: &GroupView) -> Markup {
    let sign = match (member.primary, member.standing.as_str()) {
        (true, _) => Sign::Primary,
        (false, "standby") => Sign::Standby,
        (false, _) => Sign::Off,
    };
    html! {
        section.sheet.site.holds[member.primary] {
            div.head {
                h2 { (sign) " " (member.name) " " span.soft { (member.standing) } }
                @if let Some(site) = &member.site { span.soft { (site) } }
            }
            @if !member.because.is_empty() { p.soft { (member.because) } }
            @if let Some(standby) = &member.replication { (replication(standby)) }
            table { @for host in &member.hosts { (host_rows(host, view)) } }
        }
    }
}

/// Empty for the primary.
fn replication(standby: &MemberReplication) -> Markup {
    let Some(assessment) = standby.assessment else { return html! {} };
    let status = &standby.status;
    html! {
        p {
            b.bad[assessment != Assessment::Ready] { (assessment.as_str()) }
            " · " (status.state.as_str())
            @if let Some(mode) = status.mode { " · " (mode.as_str()) }
            @if let Some(lag) = status.lag { " · lag " (baton_model::bill::length(lag)) }
            @if assessment != Assessment::Ready { br; span.soft { (status.reason) } }
        }
    }
}

fn host_rows(host: &HostView, view: &GroupView) -> Markup {
    let components = view.components.iter().filter(|component| component.host == host.name);
    let lease = view.lease.as_ref().and_then(|lease| Some((lease.lasts, lease.holders.get(&host.name)?)));
    let (sign, agent) = match (host.reached_by.as_slice(), host.not_reached_by.as_slice()) {
        ([], []) => (Sign::Unknown, "unknown"),
        ([], _) => (Sign::Bad, "out of reach"),
        _ => (Sign::Well, "agent"),
    };
    html! {
        tr {
            td { b { (host.name) } " " small { (host.address.as_deref().unwrap_or_default()) } }
            td { (sign) (agent) }
        }
        @for component in components { (component_row(component)) }
        @if let Some((lasts, left)) = lease {
            tr {
                td { "lease of " (lasts) }
                td {
                    @match left {
                        // A lease is renewed several times while it lasts. Only one that was not is worth a remark.
                        Some(left) if left.0 * 2 >= lasts.0 => { (Sign::Well) "held" }
                        Some(left) => { (Sign::Waits) (shown::span(*left)) " left when it was heard last" }
                        None => { (Sign::Waits) "holds none" }
                    }
                }
            }
        }
    }
}

fn component_row(component: &ComponentView) -> Markup {
    let (sign, health) = match component.health {
        None => (Sign::Unknown, "no word"),
        Some(health) => (sign_of(health), health.as_str()),
    };
    html! {
        tr {
            td { (component.component) @if component.exclusive { " " small { "exclusive" } } }
            td title=(component.what) { (sign) (health) }
        }
    }
}

fn sign_of(health: Health) -> Sign {
    match health {
        Health::Healthy => Sign::Well,
        Health::Failed | Health::Intruding => Sign::Bad,
        Health::Unknown => Sign::Unknown,
        Health::Stopped => Sign::Standby,
    }
}

fn runbooks(view: &GroupView, reader: &Reader) -> Markup {
    let row = |runbook: &RunbookView| {
        html! {
            tr {
                td { b { (runbook.name) } @if runbook.kind == Kind::Forced { " " span.bad { "forced" } } }
                td { (runbook.description) @if let Some(look) = &runbook.ready { (readiness(look, view.now, reader)) } }
                td {
                    a.button href=(reader.to(format_args!("group/{}/plan/{}", view.name, runbook.name)))
                        aria-label={ "Plan… " (runbook.name) } { "Plan…" }
                }
            }
        }
    };
    html! {
        section.sheet {
            h2 { "What can be done" }
            p.soft { "A plan asks every host what would change, and changes nothing." }
            table.move { @for runbook in &view.runbooks { (row(runbook)) } }
        }
    }
}

/// The result of the last check of a runbook: ready, or since when and why not.
fn readiness(look: &ReadinessView, now: Moment, reader: &Reader) -> Markup {
    let since = || html! { " since " (reader.at(look.since, now)) };
    html! {
        @match &look.readiness {
            Readiness::Ready => { p { (Sign::Well) "ready" span.soft { (since()) } } }
            Readiness::NotReady { because } => {
                p { (Sign::Waits) b.wait { "not ready" (since()) } ", because " (because.message) " " (because.remedy) " " (reader.code(&because.code)) }
            }
            Readiness::NotTried { because } => { p.soft { (Sign::ToDo) "not tried: " (because) } }
        }
        @if !look.left_out.is_empty() { p { small { "does not count: " (look.left_out.join("; ")) } } }
    }
}

fn unlike(view: &GroupView, reader: &Reader) -> Markup {
    if view.alike.is_empty() {
        return Markup::default();
    }
    html! {
        section.sheet {
            h2 { "What differs between the hosts" }
            table.wide {
                thead { tr { th { "what" } th { "on" } th { "differs" } th { "since" } } }
                tbody {
                    @for unlike in &view.alike {
                        tr {
                            td { b { (unlike.name) } }
                            td { (unlike.host) " with " (unlike.with) }
                            td { (unlike.told(usize::MAX)) }
                            td.soft { (reader.at(unlike.since, view.now)) }
                        }
                    }
                }
            }
        }
    }
}

fn alerts(view: &GroupView, reader: &Reader) -> Markup {
    if view.alerts.is_empty() {
        return Markup::default();
    }
    html! {
        section.sheet {
            h2 { "What agents did by themselves" }
            ul.matters {
                @for alert in view.alerts.iter().rev() {
                    li {
                        (if alert.failed { Sign::Bad } else { Sign::Waits })
                        span { b { (alert.host) } ": " (alert.what) }
                        span.when { (reader.at(alert.at, view.now)) }
                    }
                }
            }
        }
    }
}

fn before(runs: &[RunSummary], now: Moment, reader: &Reader) -> Markup {
    let (latest, older) = runs.split_at(runs.len().min(RUNS_MAX));
    html! {
        section.sheet {
            h2 { "Runs" }
            @if runs.is_empty() { p.soft { "None yet" } }
            ul.matters { @for run in latest { (line(run, now, reader)) } }
            @if !older.is_empty() {
                details { summary { (older.len()) " older" } ul.matters { @for run in older { (line(run, now, reader)) } } }
            }
        }
    }
}

fn line(run: &RunSummary, now: Moment, reader: &Reader) -> Markup {
    html! {
        li {
            (sign_of_run(run))
            span {
                a href=(reader.to(format_args!("run/{}", run.id))) { (run.id) } " " (run.runbook) " "
                span.soft { (run.phase) @if !run.why.is_empty() { ": " (run.why) } }
            }
            span.when { (reader.at(run.started.when, now)) }
        }
    }
}

pub fn sign_of_run(run: &RunSummary) -> Sign {
    match run.phase.as_str() {
        "succeeded" => Sign::Well,
        "rolled back" => Sign::LeftOut,
        _ if run.over => Sign::Bad,
        "running" if run.waiting => Sign::Waits,
        phase if phase.contains("halted") => Sign::Bad,
        _ => Sign::Runs,
    }
}

fn record(view: &GroupView, reader: &Reader) -> Markup {
    if view.record.is_empty() {
        return Markup::default();
    }
    html! {
        section.sheet {
            h2 { "Said about the group" }
            ol.hist {
                @for line in view.record.iter().rev().take(RECORD_MAX) {
                    li {
                        (reader.at(line.author.when, view.now)) " " (line.author.who) ": " (line.what)
                        @if !line.author.why.is_empty() { " (" (line.author.why) ")" }
                    }
                }
            }
        }
    }
}
