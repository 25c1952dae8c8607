//! Decides what to do from the state that every replica reports. These functions are pure: a state goes in, a verdict
//! comes out, so that tables can test them.
//!
//! A replica that does not answer never counts as agreeing, and a statement that returned never counts as an effect.
//! The rules come from Microsoft's pages on planned and forced manual failover.

use baton_model::outcome::Fault;

use super::state::{Availability, Cluster, Copy, GroupState, Movement, Operation, Replica, Role, Told, same};

mod lag;
mod suspension;

pub use lag::{Progress, synchronized};
pub use suspension::{Paused, Thrown, copies, has_diverged, paused};

/// The code of a group without a primary that can be asked.
pub const NO_PRIMARY: &str = "BTN-0632";

/// Two instances report PRIMARY at the same time: no statement may be sent to either.
pub fn two_primaries(state: &GroupState) -> Option<Fault> {
    let primaries = state.primaries();
    if primaries.len() < 2 {
        return None;
    }
    let names = primaries.iter().map(|one| one.name.as_str()).collect::<Vec<_>>().join(" and ");
    let message =
        format!("{}: {names} both say that they are PRIMARY ({}); nothing was sent", state.group, state.sentence());
    Some(Fault::new(
        "BTN-0630",
        message,
        "Keep clients away from the one that is not to be primary, then demote it there by hand: ALTER AVAILABILITY GROUP … SET (ROLE = SECONDARY) for cluster types NONE and EXTERNAL, OFFLINE first where that is refused. What it took in since then is lost: copy it first.",
    ))
}

/// The state of the instance that the action is about.
pub fn own(state: &GroupState) -> Result<&Replica, Fault> {
    match state.told.first() {
        Some((_, Told::Said(replica))) => Ok(replica),
        Some((name, Told::Absent)) => {
            let message =
                format!("{name} has no replica of availability group {}, or the login may not see it", state.group);
            Err(Fault::new(
                "BTN-0631",
                message,
                "Correct the group's name or the connection; else give the login VIEW ANY DEFINITION and VIEW SERVER STATE.",
            ))
        }
        Some((_, Told::Silent(fault))) => Err(fault.clone()),
        None => Err(Fault::new("BTN-0631", format!("{}: no instance was named", state.group), "")),
    }
}

/// The replica that reports PRIMARY. Configuration statements go there.
pub fn primary(state: &GroupState) -> Result<&Replica, Fault> {
    state.primary().ok_or_else(|| {
        let message = format!("{}: no instance that can be asked says PRIMARY ({})", state.group, state.sentence());
        Fault::new(
            NO_PRIMARY,
            message,
            "Name every replica's instance in `replicas`; see mssql.ag.role for each one's word.",
        )
    })
}

/// The group's databases. An empty list is an error, because every check would pass on it.
fn named<'a>(state: &GroupState, catalogue: &'a Replica) -> Result<&'a [String], Fault> {
    if catalogue.nameless > 0 {
        let message = format!(
            "{} does not name the databases of {} copies in {}",
            catalogue.name, catalogue.nameless, state.group
        );
        return Err(Fault::new(
            "BTN-0631",
            message,
            "Give the login VIEW ANY DATABASE. Without quorum the cluster names none either.",
        ));
    }
    if catalogue.databases.is_empty() {
        let message = format!("{} has no database on {}", state.group, catalogue.name);
        return Err(Fault::new("BTN-0617", message, "See who took them out; mssql.ag.add adds one."));
    }
    Ok(&catalogue.databases)
}

/// The start of a change of role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Start {
    /// The replica's name in the group.
    pub target: String,
    pub from: Option<String>,
}

/// The progress of a change of role.
#[derive(Debug, Clone, PartialEq)]
pub enum Way {
    /// The target is primary, and its databases are open.
    There(String),
    /// A change is under way.
    Between(String),
    /// The statement may be sent.
    Ready(Start),
    /// The target only lacks log that is on its way to it.
    Behind(Fault),
    /// The statement may not be sent now. Another step, or time, may change that.
    NotReady(Fault),
}

/// Decides on a failover without data loss.
pub fn planned(state: &GroupState) -> Result<Way, Fault> {
    if let Some(fault) = two_primaries(state) {
        return Err(fault);
    }
    let target = own(state)?;
    if let Some(way) = arrived(state, target) {
        return Ok(way);
    }
    if target.cluster == Cluster::External {
        return Err(pacemakers(state));
    }
    if target.cluster == Cluster::None {
        let message = format!(
            "{} has CLUSTER_TYPE = NONE: SQL Server refuses a planned failover there (47122), and this action never forces one",
            state.group
        );
        return Err(Fault::new(
            "BTN-0634",
            message,
            "Make the target synchronous, wait (mssql.ag.synchronized), then mssql.ag.force_failover with the operator's acceptance: it demotes the old primary first, and then nothing is lost.",
        ));
    }
    if let Err(fault) = named(state, state.primary().unwrap_or(target)) {
        return Ok(Way::NotReady(fault));
    }
    let unfit = unfit(state, target);
    if !unfit.is_empty() {
        let behind = unfit.iter().all(|reason| reason.passes);
        let reasons: Vec<String> = unfit.into_iter().map(|reason| reason.text).collect();
        let message =
            format!("{} on {} cannot take over without loss: {}", state.group, target.name, reasons.join("; "));
        let remedy = match state.primary() {
            Some(_) => {
                "Make primary and target synchronous (mssql.ag.set_mode), resume what is suspended, wait (mssql.ag.synchronized), then retry."
            }
            None => "Bring the primary back. Where that is not possible, the forced runbook shows what would be lost.",
        };
        let fault = Fault::new("BTN-0633", message, remedy);
        return Ok(if behind { Way::Behind(fault) } else { Way::NotReady(fault) });
    }
    Ok(Way::Ready(Start { target: target.name.clone(), from: state.primary().map(|primary| primary.name.clone()) }))
}

/// SQL may not move a group that Pacemaker manages. Its next monitor takes a primary offline that it did not promote,
/// so the failover would end in an outage after it was reported as done. A replica also cannot tell there whether it is
/// current; only Pacemaker compares.
fn pacemakers(state: &GroupState) -> Fault {
    let message = format!(
        "{} is Pacemaker's (CLUSTER_TYPE = EXTERNAL), which takes a primary offline that it did not promote; nothing was sent ({})",
        state.group,
        state.sentence()
    );
    Fault::new(
        "BTN-0641",
        message,
        "Let the cluster move it: pcs resource move RESOURCE NODE --master, and pcs resource clear RESOURCE once it has moved; then retry, which looks first. If the cluster's tools do not answer, see Microsoft's page on operating availability groups on Linux: pcs resource unmanage comes before any SQL.",
    )
}

/// Decides on a failover that accepts data loss.
pub fn forced(state: &GroupState) -> Result<Way, Fault> {
    if let Some(fault) = two_primaries(state) {
        return Err(fault);
    }
    let target = own(state)?;
    if let Some(way) = arrived(state, target) {
        return Ok(way);
    }
    if target.cluster == Cluster::External {
        return Err(pacemakers(state));
    }
    let planned_works = target.cluster != Cluster::None && unfit(state, target).is_empty();
    if let Some(primary) = state.primary() {
        return Err(still_there(state, target, &primary.name, planned_works));
    }
    if target.own_copies().next().is_none() && target.unjoined().next().is_some() {
        let message = format!(
            "cannot fail over {} to {}: it has joined none of the databases ({})",
            state.group,
            target.name,
            databases(target)
        );
        return Err(Fault::new(
            "BTN-0649",
            message,
            "Choose another replica, or bring the primary back. Otherwise recover the databases outside the availability group, from backups or with RESTORE DATABASE … WITH RECOVERY.",
        ));
    }
    let broken: Vec<String> = target
        .own_copies()
        .filter(|copy| matches!(copy.movement, Some(Movement::Initializing | Movement::Reverting)) || copy.is_broken())
        .map(Copy::describe)
        .collect();
    if !broken.is_empty() {
        let message =
            format!("{} on {} has copies that cannot become primary: {}", state.group, target.name, broken.join("; "));
        return Err(Fault::new(
            "BTN-0640",
            message,
            "Choose another replica, or remove these copies from the group (ALTER DATABASE … SET HADR OFF) and retry: the failover then proceeds without their databases.",
        ));
    }
    if let Some((witness, name)) = witness(state, target) {
        // The primary may have died within the session timeout, or it lives and only this host cannot reach it.
        let planned_works = planned_works && same(&witness.name, &target.name);
        return Ok(Way::NotReady(still_there(state, witness, name, planned_works)));
    }
    Ok(Way::Ready(Start { target: target.name.clone(), from: None }))
}

/// The primary of a group without a cluster, if the target has everything that it acknowledged. It can then be demoted
/// first, and nothing is lost.
pub fn gives_way(state: &GroupState) -> Option<&Replica> {
    let target = own(state).ok().filter(|own| own.cluster == Cluster::None && own.role == Role::Secondary)?;
    let primary = state.primary()?;
    (named(state, primary).is_ok() && unfit(state, target).is_empty()).then_some(primary)
}

/// A secondary that is connected to its primary, and that primary's name. The primary then still serves, even if it
/// does not answer this host.
fn witness<'a>(state: &'a GroupState, target: &Replica) -> Option<(&'a Replica, &'a str)> {
    state.said().filter(|replica| replica.role == Role::Secondary && replica.connected == Some(true)).find_map(
        |replica| match replica.primary.as_deref().filter(|name| !same(name, &replica.name)) {
            Some(name) if same(name, &target.name) => None,
            Some(name) => Some((replica, name)),
            None => Some((replica, "its primary")),
        },
    )
}

fn still_there(state: &GroupState, witness: &Replica, primary: &str, planned_works: bool) -> Fault {
    if planned_works {
        let message = format!(
            "{}: {} is connected to {primary} and synchronized, so that a planned failover to it loses nothing: no need to force ({})",
            state.group,
            witness.name,
            state.sentence()
        );
        return Fault::new("BTN-0638", message, "Use the planned runbook (mssql.ag.failover).");
    }
    let message = format!(
        "{}: {primary} still serves as primary as far as {} can tell ({}): forced now, both would take writes",
        state.group,
        witness.name,
        state.sentence()
    );
    Fault::new(
        "BTN-0639",
        message,
        "Stop the old primary's instance, or cut it off, first. A dead primary is noticed after the session timeout (10 s by default): then retry. With cluster type NONE a synchronized target needs no such thing: see mssql.ag.synchronized.",
    )
}

/// Whether the target is primary already, or is becoming it.
fn arrived(state: &GroupState, target: &Replica) -> Option<Way> {
    match target.role {
        Role::Primary => Some(match closed(target).as_slice() {
            [] if target.operation.is_none_or(|operation| operation == Operation::Online) => {
                Way::There(primary_summary(target))
            }
            closed => Way::Between(format!("{} {}; {}", target.name, target.standing(), closed.join("; "))),
        }),
        Role::Resolving if target.operation == Some(Operation::PendingFailover) => {
            Some(Way::Between(format!("{} {} ({})", target.name, target.standing(), state.sentence())))
        }
        Role::Resolving | Role::Secondary => None,
    }
}

fn databases(replica: &Replica) -> String {
    match replica.databases.as_slice() {
        [] => "no database".to_owned(),
        names => names.join(", "),
    }
}

/// `S2 is primary, with db1 open; not joined, and so unavailable: db2`.
fn primary_summary(replica: &Replica) -> String {
    let open: Vec<&str> = replica.own_copies().map(|copy| copy.database.as_str()).collect();
    let open = if open.is_empty() { "no database".to_owned() } else { open.join(", ") };
    let mut summary = format!("{} is primary, with {open} open", replica.name);
    let unjoined: Vec<&str> = replica.unjoined().collect();
    if !unjoined.is_empty() {
        summary.push_str(&format!("; not joined, and so unavailable: {}", unjoined.join(", ")));
    }
    summary
}

/// The databases that a new primary has yet to open. A database that it has not joined never opens, so it is left out.
fn closed(replica: &Replica) -> Vec<String> {
    let unknown = (replica.nameless > 0).then(|| format!("{} databases without a name", replica.nameless));
    replica.own_copies().filter(|copy| copy.state != Some("ONLINE")).map(Copy::describe).chain(unknown).collect()
}

/// Why a replica cannot take over without loss.
struct Unfit {
    text: String,
    /// Whether this passes by itself: the primary is there, and is sending the log that the copy lacks.
    passes: bool,
}

impl Unfit {
    fn for_good(text: String) -> Self {
        Self { text, passes: false }
    }
}

/// Why the target cannot take over without loss; empty if it can.
fn unfit(state: &GroupState, target: &Replica) -> Vec<Unfit> {
    let mut reasons = Vec::new();
    let primary = state.primary();
    // The primary's catalogue counts. A secondary that was cut off has an old one.
    let catalogue = primary.unwrap_or(target);
    for name in primary.map(|primary| primary.name.as_str()).into_iter().chain([target.name.as_str()]) {
        match catalogue.mode(name).and_then(|mode| mode.availability) {
            Some(Availability::Synchronous) | None => {}
            Some(other) => reasons.push(Unfit::for_good(format!("{name} is in {} mode", other.word()))),
        }
    }
    for database in &catalogue.databases {
        if let Some(reason) = unfit_copy(primary, target, database) {
            reasons.push(reason);
        }
    }
    reasons
}

fn unfit_copy(primary: Option<&Replica>, target: &Replica, database: &str) -> Option<Unfit> {
    let Some(copy) = target.own_copy(database) else {
        return Some(Unfit::for_good(format!("{database} has not joined")));
    };
    let reported = primary.and_then(|primary| primary.copy_on(&target.name, database));
    let words = || [Some(copy), reported].into_iter().flatten();
    if let Some(stuck) = words().find(|copy| copy.is_suspended() || copy.is_broken()) {
        return Some(Unfit::for_good(stuck.describe()));
    }
    match primary {
        Some(primary) => {
            let behind = words().find(|copy| copy.movement != Some(Movement::Synchronized));
            // The cluster learns this a moment after the copies. Until then the server refuses a failover (41142).
            let unready = || {
                let one = primary.membership(&target.name, database)?;
                (target.cluster == Cluster::Wsfc && one.ready == Some(false))
                    .then(|| format!("{database} is not ready for a failover yet"))
            };
            behind.map(Copy::describe).or_else(unready).map(|text| Unfit { text, passes: true })
        }
        // Without a primary every copy is NOT SYNCHRONIZING, so the cluster's record counts. If it has none, the server
        // decides.
        None => match target.membership(&target.name, database).and_then(|one| one.ready) {
            Some(false) => {
                Some(Unfit::for_good(format!("{database} was not synchronized when the primary was last heard of")))
            }
            Some(true) | None => None,
        },
    }
}

/// The state after the statement was sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum After {
    There(String),
    Coming(String),
    /// Everything is as it was before the statement.
    Untouched(String),
}

/// The change counts as done when the target is primary and no other replica objects: `old` must be a secondary or
/// unreachable.
pub fn after(state: &GroupState, target: &str, old: Option<&str>) -> After {
    let sentence = state.sentence();
    let Some(replica) = state.of(target) else { return After::Coming(sentence) };
    let before = old.and_then(|old| state.of(old));
    match arrived(state, replica) {
        Some(Way::There(note)) => {
            let other = state.primaries().into_iter().find(|one| !same(&one.name, target));
            match (other, before) {
                (Some(other), _) => After::Coming(format!("{} still says PRIMARY too", other.name)),
                (None, Some(before)) if before.role != Role::Secondary => After::Coming(sentence),
                (None, _) => After::There(note),
            }
        }
        Some(Way::Between(why)) if replica.role == Role::Primary => After::Coming(format!("{why} ({sentence})")),
        Some(_) => After::Coming(sentence),
        None => match before {
            Some(before) if before.role != Role::Primary => After::Coming(sentence),
            _ => After::Untouched(sentence),
        },
    }
}

#[cfg(test)]
mod tests;
