//! Define, change or remove a group. The first definition is epoch 1; later ones never move the role.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use baton_model::{
    ids::{Epoch, GroupName, HostName, MemberName},
    outcome::Fault,
    runbook::ADOPT,
    time::Span,
};

use crate::{
    assign,
    command::{Answer, AsBefore, Definition, LeaseRule},
    level::Level,
    state::{Group, REMOVED_MAX, Removed, State},
};

use super::{Context, begin_anew::beyond, holding, no_group, note};

/// For this long after the cluster has begun anew, a group that it does not know may be older than
/// that, and its file is merely applied again.
const APPLIED_AGAIN: Span = Span::from_secs(30 * 86_400);

pub(super) fn define(
    state: &mut State,
    context: &Context<'_>,
    name: &GroupName,
    definition: &Definition,
    as_before: Option<&AsBefore>,
) -> Result<Answer, Fault> {
    let defined = (state.level >= Level(3)).then_some(context.index);
    if !definition.members.contains(&definition.first_primary) {
        return Err(Fault::new(
            "BTN-0112",
            format!("group {name}: the primary {} is not one of its members.", definition.first_primary),
            "Name a member under \"primary\".",
        ));
    }
    let Some(group) = state.groups.get_mut(name) else {
        let primary = definition.first_primary.clone();
        // Removing a group and defining it again is no way to move its role.
        if let Some(last) = state.removed.get(name).and_then(|before| before.primary.as_ref())
            && *last != primary
        {
            return Err(Fault::new(
                "BTN-0186",
                format!("group {name}: {last} was primary when it was removed, and the file says {primary}."),
                format!("Write \"primary: {last}\", and move the role afterwards."),
            ));
        }
        let before = state.removed.remove(name);
        // If the group may be older than the cluster's new beginning, hosts may remember its
        // numbers, and its role may be elsewhere than the file says.
        let older = state.anew.filter(|anew| context.author.when.since(anew.at) < APPLIED_AGAIN);
        let leapt = older.map_or(0, |anew| beyond(0, anew.leap));
        let (mut automatic, standings) =
            before.as_ref().map(|before| (before.automatic.clone(), before.standings.clone())).unwrap_or_default();
        if older.is_some() && definition.automatic.is_some() {
            automatic.paused.get_or_insert_with(|| context.author.clone());
        }
        let revision = before.as_ref().map_or(leapt.max(1), |before| before.revision + 1);
        state.groups.insert(
            name.clone(),
            Group {
                definition: Arc::new(definition.clone()),
                revision,
                epoch: Epoch(before.as_ref().map_or(leapt.max(1), |before| before.epoch.0 + 1)),
                primary,
                primary_since: context.author.when,
                standings,
                facts: BTreeMap::new(),
                samples: BTreeMap::new(),
                open_run: None,
                last_run: before.map_or(leapt, |before| before.last_run),
                automatic,
                alerts: Default::default(),
                lease_before: None,
                holding: Default::default(),
                doubted: Default::default(),
                defined: defined.unwrap_or(0),
                record: Default::default(),
                readiness: Default::default(),
                ended: Default::default(),
                ends: Default::default(),
                booking: None,
                drill_put_off: None,
                unsettled: older.map(|_| context.author.when),
                disputed: None,
                rollback: None,
                skipped: BTreeMap::new(),
            },
        );
        if let Some(group) = state.groups.get_mut(name) {
            note(group, state.level, context, format!("defined, at revision {revision}"));
        }
        return Ok(Answer::Defined { revision });
    };
    if *group.definition == *definition {
        return Ok(Answer::Already);
    }
    // In an unsettled group it is not known who is primary, and nobody holds a lease.
    let is_settled = group.unsettled.is_none();
    if let Some(open) = &group.open_run {
        // The run cannot be ended before somebody has named the primary, which may have joined the group later than
        // this state.
        if is_settled || state.level < Level(6) {
            return Err(busy(name, open));
        }
        if !adds_only(&group.definition, definition) {
            let remedy = "Apply a file that keeps the members and hosts of before, and adds the new ones. End the run \
                          once the primary is confirmed, and apply your file then.";
            return Err(Fault { remedy: remedy.to_owned(), ..busy(name, open) });
        }
    }
    if is_settled && !definition.members.contains(&group.primary) {
        return Err(Fault::new(
            "BTN-0113",
            format!("group {name}: the new definition has no member {}, which is primary now.", group.primary),
            "Move the role to another member first, or keep the member.",
        ));
    }
    if is_settled && let Some(host) = assign::holders(group).find(|host| leaves(&group.primary, host, definition)) {
        return Err(Fault::new(
            "BTN-0185",
            format!(
                "group {name}: {host} may hold the lease of {}, which is primary now, and the new definition takes it away from it.",
                group.primary
            ),
            "Move the role to another member first, and apply the file then.",
        ));
    }
    group.lease_before = remembered(group.lease_before.take(), &group.definition, definition);
    holding::redefine(group, definition, as_before, defined);
    group.definition = Arc::new(definition.clone());
    group.revision += 1;
    if !definition.members.contains(&group.primary) {
        group.primary = definition.first_primary.clone();
        group.epoch = Epoch(group.epoch.0 + 1);
        group.standings.remove(&group.primary);
    }
    group.alerts.heard.retain(|host, _| definition.hosts.contains(host));
    group.standings.retain(|member, _| definition.members.contains(member));
    group.samples.retain(|_, hosts| {
        hosts.retain(|host, _| definition.hosts.contains(host));
        !hosts.is_empty()
    });
    group.readiness.retain(|runbook, _| definition.runbooks.contains_key(runbook));
    group.ends.retain(|runbook, _| runbook.as_str() == ADOPT || definition.runbooks.contains_key(runbook));
    let revision = group.revision;
    note(group, state.level, context, format!("defined anew, at revision {revision}"));
    Ok(Answer::Defined { revision })
}

fn adds_only(old: &Definition, new: &Definition) -> bool {
    new.members.is_superset(&old.members) && new.hosts.is_superset(&old.hosts)
}

/// Whether the new definition takes the host out of the group, or gives it to another member.
fn leaves(primary: &MemberName, host: &HostName, new: &Definition) -> bool {
    let of_others = new.lease.iter().flat_map(|rule| &rule.holders).filter(|(member, _)| *member != primary);
    !new.hosts.contains(host) || of_others.into_iter().any(|(_, hosts)| hosts.contains(host))
}

/// The leases on which holders may still rely. A file that shortens a lease, drops it or takes
/// hosts out of it does not shorten what was granted before.
fn remembered(before: Option<LeaseRule>, old: &Definition, new: &Definition) -> Option<LeaseRule> {
    let Some(old) = old.lease.as_ref().filter(|rule| new.lease.as_ref() != Some(rule)) else { return before };
    let Some(mut before) = before else { return Some(old.clone()) };
    before.lease.lasts = before.lease.lasts.max(old.lease.lasts);
    before.lease.stop_within = before.lease.stop_within.max(old.lease.stop_within);
    for (member, hosts) in &old.holders {
        before.holders.entry(member.clone()).or_default().extend(hosts.iter().cloned());
    }
    Some(before)
}

pub(super) fn remove(state: &mut State, name: &GroupName) -> Result<Answer, Fault> {
    let group = state.groups.get(name).ok_or_else(|| no_group(name))?;
    if let Some(open) = &group.open_run {
        return Err(busy(name, open));
    }
    if state.removed.len() >= REMOVED_MAX {
        return Err(Fault::new(
            "BTN-0129",
            format!("{REMOVED_MAX} groups were removed already, and their names are remembered."),
            "Define a removed group again under its name instead of a new one.",
        ));
    }
    let left = Removed {
        epoch: group.epoch,
        revision: group.revision,
        last_run: group.last_run,
        primary: Some(group.primary.clone()),
        automatic: group.automatic.clone(),
        standings: group.standings.clone(),
        hosts: if state.level >= Level(4) { group.definition.hosts.clone() } else { BTreeSet::new() },
    };
    state.groups.remove(name);
    state.removed.insert(name.clone(), left);
    state.runs.retain(|id, _| &id.group != name);
    Ok(Answer::Done)
}

/// Why nothing else begins in a group with an open run. The coordinator that an operator asks says
/// so before it writes an entry.
pub fn busy(group: &GroupName, open: &baton_model::ids::RunId) -> Fault {
    Fault::new(
        "BTN-0101",
        format!("group {group} is busy: run {open} is open."),
        format!("Watch it with \"baton watch {open}\"; if it is halted, resume or abort it."),
    )
}
