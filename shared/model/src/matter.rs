//! What needs a person: one list, made from what `baton status` shows. The worst comes first, and of equals the oldest.
//!
//! Screens, notices and metrics read this list, so that nothing is grave in one place and harmless in another.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use self::remedy::{adopt, look, way_out};
use crate::{
    assignment::Health,
    ids::{GroupName, RunId},
    time::Moment,
    view::{Apart, ClusterView, ComponentView, GroupView, JudgedView, MemberView, Rollback, StatusView},
};

mod booking;
mod certificate;
mod channel;
mod clock;
mod component;
mod drill;
mod host;
mod likeness;
mod patience;
mod readiness;
mod recovery;
mod remedy;
mod replication;

pub use component::is_serving;
pub use patience::told_again_after;

/// Hosts that a sentence names; the others are counted.
const NAMED_MAX: usize = 4;
/// Words of a warning that make its key.
const KEY_WORDS: usize = 5;

/// How a matter begins if two members serve at once.
const TWO_ACTIVE: &str = "TWO ACTIVE";

/// How grave it is. The worst comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Grade {
    /// Come now.
    Critical,
    /// Look today.
    Warning,
}

/// Something that a person should know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Matter {
    /// Identifies the matter for as long as it lasts: `orders/run`, `orders/member/db1`.
    pub key: String,
    pub grade: Grade,
    /// None where it is about the coordinators.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Moment>,
    /// A sentence, without its full stop.
    pub says: String,
    /// What to type; `…` stands for what only a person knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
}

/// The matters of all groups and of the coordinators.
pub fn of_all(view: &StatusView) -> Vec<Matter> {
    let mut found = of_coordinators(&view.cluster);
    found.extend(view.groups.iter().flat_map(found_in));
    in_order(found)
}

/// The matters of one group.
pub fn of_group(group: &GroupView) -> Vec<Matter> {
    in_order(found_in(group))
}

/// The keys of alerts that must not be resolved yet, even if they are not listed: health has not been observed.
pub fn unverified_keys(group: &GroupView) -> impl Iterator<Item = String> {
    let keys = component::unverified_keys(group).chain(replication::unverified_keys(group));
    keys.map(|key| format!("{}/{key}", group.name))
}

fn in_order(mut matters: Vec<Matter>) -> Vec<Matter> {
    matters.sort_by(|a, b| {
        (a.grade, a.since.is_none(), a.since, &a.key).cmp(&(b.grade, b.since.is_none(), b.since, &b.key))
    });
    matters
}

impl Matter {
    fn of(group: &GroupView, key: &str, grade: Grade, says: String) -> Self {
        let key = format!("{}/{key}", group.name);
        Self { key, grade, group: Some(group.name.clone()), since: None, says, command: None }
    }

    /// Whether two members serve at once: nothing is worse.
    pub fn is_two_active(&self) -> bool {
        self.says.starts_with(TWO_ACTIVE)
    }

    fn lasting(self, since: Option<Moment>) -> Self {
        Self { since, ..self }
    }

    fn typed(self, command: impl Into<Option<String>>) -> Self {
        Self { command: command.into(), ..self }
    }
}

fn of_coordinators(cluster: &ClusterView) -> Vec<Matter> {
    let matter = |key: &str, grade: Grade, says: String| Matter {
        key: format!("coordinators/{key}"),
        grade,
        group: None,
        since: None,
        says,
        command: Some("baton cluster members".to_owned()),
    };
    if cluster.leader.is_none() {
        return vec![matter("leader", Grade::Critical, "no coordinator leads: nothing can move".to_owned())];
    }
    let silent = cluster.members.iter().filter(|member| member.silent).map(|member| {
        matter(&member.name, Grade::Warning, format!("coordinator {} does not answer the leader", member.name))
    });
    let apart = cluster.members.iter().filter_map(|member| {
        let rolled_back = "was rolled back; start it with an empty data folder, then replace it";
        let why = if member.rolled_back { rolled_back } else { member.apart?.as_str() };
        let says = format!("coordinator {} takes no part: it {why}", member.name);
        let replace = format!("baton cluster replace {} --reason …", member.name);
        let command = if member.apart == Some(Apart::Disk) { Some(replace) } else { None };
        let matter = matter(&member.name, Grade::Warning, says);
        Some(Matter { command: command.or(matter.command.clone()), ..matter })
    });
    let certificates = certificate::of_coordinators(cluster).into_iter().chain(certificate::untrusted(cluster));
    silent
        .chain(apart)
        .chain(recovery::cluster_alerts(cluster))
        .chain(certificates)
        .chain(clock::skewed(cluster))
        .chain(channel::mute(cluster))
        .collect()
}

fn found_in(group: &GroupView) -> Vec<Matter> {
    let mut found = component::active_elsewhere(group);
    found.extend(drift(group));
    found.extend(run(group));
    found.extend(unfinished(group));
    found.extend(rollback(group));
    found.extend(component::unwell(group));
    found.extend(replication::alerts(group));
    found.extend(host::skipped(group));
    found.extend(automatic(group));
    found.extend(host::out_of_reach(group));
    found.extend(certificate::of_hosts(group));
    found.extend(members(group));
    found.extend(likeness::unlike(group));
    found.extend(readiness::unready(group));
    found.extend(drill::overdue(group));
    found.extend(booking::missed(group));
    found.extend(warnings(group));
    if let Some(unconfirmed) = recovery::unconfirmed_primary(group) {
        // The other remedies start runs or rely on the recorded primary.
        found.iter_mut().for_each(|matter| matter.command = None);
        found.push(unconfirmed);
    }
    found
}

/// The product has another primary than the one that is recorded.
fn drift(group: &GroupView) -> Option<Matter> {
    let drift = group.drift.as_ref()?;
    let matter = match drift.both {
        true => {
            let says = format!("{TWO_ACTIVE}: {}; find out whose data is newer before you stop either", drift.says);
            Matter::of(group, "drift", Grade::Critical, says).typed(look(group))
        }
        false => {
            let says = format!(
                "somebody else has moved the role: {}; until that is taken over, nothing starts that would go by the record",
                drift.says
            );
            Matter::of(group, "drift", Grade::Warning, says).typed(adopt(group))
        }
    };
    Some(matter.lasting(Some(drift.since)))
}

/// The open run, where it does not go on by itself.
fn run(group: &GroupView) -> Option<Matter> {
    let run = group.open_run.as_ref()?;
    let awaits = run.waiting || (run.phase == "running" && !run.why.is_empty());
    let why = if run.why.is_empty() { String::new() } else { format!(": {}", run.why) };
    // A run that is half done may have left nobody who serves. If nothing has changed yet, the group is as it was;
    // and a window opens by itself.
    let grade = if run.changed && !run.until_window { Grade::Critical } else { Grade::Warning };
    let says = format!("{} ({}) is {}{why}", run.id, run.runbook, run.phase);
    awaits.then(|| Matter::of(group, "run", grade, says).lasting(run.since).typed(format!("baton show {}", run.id)))
}

/// The last run was aborted, and what it left done or undone is not settled.
fn unfinished(group: &GroupView) -> Option<Matter> {
    let run = group.unfinished.as_ref().filter(|_| group.open_run.is_none())?;
    let says = format!(
        "{} ({}) was aborted before its end; {}; once somebody has seen to that, say so",
        run.id, run.runbook, run.why
    );
    let matter = Matter::of(group, "unfinished", Grade::Warning, says);
    Some(matter.lasting(run.ended).typed(format!("baton auto rearm {} --reason …", group.name)))
}

fn rollback(group: &GroupView) -> Option<Matter> {
    let Rollback { run, runbook, at, cause } = group.rollback.as_ref()?;
    let says = format!(
        "{run} ({runbook}) failed and was rolled back: {}; run it again, or clear this alert with \"baton auto rearm {} --reason …\"",
        cause.trim_end_matches('.'),
        group.name
    );
    Some(Matter::of(group, "rollback", Grade::Warning, says).lasting(Some(*at)).typed(format!("baton show {run}")))
}

/// What keeps the group from failing over by itself, or has kept it.
fn automatic(group: &GroupView) -> Vec<Matter> {
    let Some(automatic) = &group.automatic else { return Vec::new() };
    let paused = automatic.paused.as_ref().map(|paused| {
        let says = format!("automatic failover is paused by {}: {}", paused.who, paused.why);
        let matter = Matter::of(group, "automatic/paused", Grade::Warning, says).lasting(Some(paused.when));
        matter.typed(format!("baton auto resume {}", group.name))
    });
    // The limit begins with the run that it is about. While that run is open, it is reported as a run.
    let is_at_work = |by: &RunId| group.open_run.as_ref().is_some_and(|run| run.id == *by);
    let limited = automatic.limited.as_ref().filter(|limited| !is_at_work(&limited.by)).map(|limited| {
        let says = format!("limited: {}", limited.told());
        let rearm = group.open_run.is_none().then(|| format!("baton auto rearm {} --reason …", group.name));
        Matter::of(group, "automatic/limited", Grade::Warning, says).lasting(Some(limited.since)).typed(rearm)
    });
    // A verdict from before the last move no longer counts, nor does one about a fault that has passed. The fault was
    // one of the watched components, which coordinators of older versions do not name.
    let is_meant = |view: &&ComponentView| {
        let is_watched = automatic.watches.is_empty() || automatic.watches.contains(&view.component);
        // One of a shared role counts for every member.
        is_watched && view.member.as_ref().is_none_or(|member| *member == group.primary)
    };
    let well = group.components.iter().filter(is_meant).all(|view| view.health == Some(Health::Healthy));
    let missed = automatic
        .judged
        .last()
        .filter(|judged| !well && judged.at > group.primary_since && judged.what.starts_with(JudgedView::COULD_NOT));
    // A run that has limited the group since then has dealt with that fault.
    let missed = missed.filter(|judged| automatic.limited.as_ref().is_none_or(|limited| limited.since < judged.at));
    let missed = missed.map(|judged| {
        let matter = Matter::of(group, "automatic/missed", Grade::Critical, format!("it {}", judged.what));
        matter.lasting(Some(judged.at)).typed(way_out(group, None))
    });
    [paused, limited, missed].into_iter().flatten().collect()
}

/// Members that could not take over.
fn members(group: &GroupView) -> Vec<Matter> {
    let others: Vec<&MemberView> = group.members.iter().filter(|member| !member.primary).collect();
    let detached = others.iter().filter(|member| member.standing == "detached").map(|member| {
        let because = if member.because.is_empty() { String::new() } else { format!("{}: ", member.because) };
        let by = member.by.as_ref().map_or_else(String::new, |by| format!(" ({by})"));
        let moves = if member.way_back_moves { "; what brings it back moves the role there" } else { "" };
        let (so, back) = match member.follows {
            true => {
                let so = "; it follows again by what its hosts say, which must be recorded before the role moves again";
                (so.to_owned(), Some(adopt(group)))
            }
            false => (format!(", and must rejoin before the role moves again{moves}"), member.way_back.clone()),
        };
        let says = format!("limited: {because}{} is detached{by}{so}", member.name);
        let back = back.filter(|_| group.open_run.is_none());
        Matter::of(group, &format!("member/{}", member.name), Grade::Warning, says).lasting(member.since).typed(back)
    });
    let mut found: Vec<Matter> = detached.collect();
    if !others.is_empty() && others.iter().all(|member| member.standing == "lost") {
        let says = format!("nobody could take over from {}: every other member was declared lost", group.primary);
        found.push(Matter::of(group, "standby", Grade::Warning, says).typed(look(group)));
    }
    found
}

/// Warnings without a kind of their own. Their first words make the key, without numbers, because those change.
fn warnings(group: &GroupView) -> Vec<Matter> {
    let mut keys = BTreeSet::new();
    let mut found = Vec::new();
    for warning in &group.warnings {
        let is_part = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '.');
        let words = warning.split(|c: char| !is_part(c)).filter(|word| word.starts_with(char::is_alphabetic));
        let words: Vec<String> = words.take(KEY_WORDS).map(str::to_lowercase).collect();
        let mut key = format!("warning/{}", words.join("-"));
        while !keys.insert(key.clone()) {
            key.push('+');
        }
        found.push(Matter::of(group, &key, Grade::Warning, warning.clone()));
    }
    found
}

/// `a, b and 3 more`.
fn named(names: Vec<&str>) -> String {
    match names.len().saturating_sub(NAMED_MAX) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names[..NAMED_MAX].join(", ")),
    }
}

#[cfg(test)]
mod tests;
