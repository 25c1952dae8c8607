//! Suspended copies, and the log that a copy loses when it is resumed.

use baton_model::outcome::Fault;

use super::{
    super::state::{Copy, GroupState, Role},
    databases, own, two_primaries,
};

/// The log that a copy loses when it is resumed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Thrown {
    Nothing,
    /// The log between these two LSNs. The copy has hardened it, and the new primary never received it.
    Log {
        above: u128,
        until: u128,
    },
    Unknown(String),
}

impl Thrown {
    pub fn words(&self) -> String {
        match self {
            Thrown::Nothing => "nothing is thrown away".to_owned(),
            Thrown::Log { above, until } => format!("its log above LSN {above} up to {until} is thrown away"),
            Thrown::Unknown(why) => format!("what is thrown away is not known: {why}"),
        }
    }
}

/// A suspended copy on the instance.
#[derive(Debug, Clone, PartialEq)]
pub struct Paused {
    pub database: String,
    pub reason: Option<String>,
    pub thrown: Thrown,
}

/// The instance's copies of these databases, or all if none is named.
pub fn copies<'a>(state: &'a GroupState, wanted: &[String]) -> Result<Vec<&'a Copy>, Fault> {
    if let Some(fault) = two_primaries(state) {
        return Err(fault);
    }
    let replica = own(state)?;
    if wanted.is_empty() {
        return Ok(replica.own_copies().collect());
    }
    let of = |database: &String| {
        replica.own_copy(database).ok_or_else(|| {
            let message = format!(
                "{} has no copy of {database} in group {}: it has {}",
                replica.name,
                state.group,
                databases(replica)
            );
            Fault::new("BTN-0642", message, "Correct the names, or let the copy join first (mssql.ag.join).")
        })
    };
    wanted.iter().map(of).collect()
}

/// The suspended copies, and what each loses when it is resumed. The new primary's `recovery_lsn` is compared with what
/// the copy has hardened.
pub fn paused(state: &GroupState, wanted: &[String]) -> Result<Vec<Paused>, Fault> {
    let copies = copies(state, wanted)?;
    let replica = own(state)?;
    let suspended = copies.into_iter().filter(|copy| copy.is_suspended());
    let entry = |copy: &Copy| Paused {
        database: copy.database.clone(),
        reason: copy.reason.clone(),
        thrown: match (replica.role, state.primary()) {
            (Role::Primary, _) => Thrown::Nothing,
            (_, None) => Thrown::Unknown("no instance that can be asked says PRIMARY".to_owned()),
            (_, Some(primary)) => thrown(copy, primary.own_copy(&copy.database).and_then(|own| own.recovery)),
        },
    };
    Ok(suspended.map(entry).collect())
}

/// Whether a suspended copy is known to hold log that the primary lacks, which resuming it would discard.
pub fn has_diverged(state: &GroupState, replica: &str, database: &str) -> bool {
    let Some(primary) = state.primary() else { return false };
    let secondary = state.of(replica).filter(|replica| replica.role != Role::Primary);
    let recovery = primary.own_copy(database).and_then(|copy| copy.recovery);
    secondary
        .and_then(|replica| replica.own_copy(database))
        .is_some_and(|copy| matches!(thrown(copy, recovery), Thrown::Log { .. }))
}

fn thrown(copy: &Copy, recovery: Option<u128>) -> Thrown {
    let (Some(recovery), Some(hardened)) = (recovery, copy.hardened) else {
        return Thrown::Unknown("the primary's recovery point or the copy's hardened log is not known".to_owned());
    };
    if hardened <= recovery {
        return Thrown::Nothing;
    }
    // Log above the recovery point is lost only if the copy has not followed this primary since it took over. If a
    // person suspended the copy later, that log is the primary's own.
    match copy.reason.as_deref() {
        Some("SUSPEND_FROM_PARTNER" | "SUSPEND_FROM_REVALIDATION" | "SUSPEND_FROM_XRF_UPDATE") => {
            Thrown::Log { above: recovery, until: hardened }
        }
        Some("SUSPEND_FROM_USER") => Thrown::Unknown(format!(
            "it has log above LSN {recovery} up to {hardened}; none is thrown away unless a forced failover happened while it was suspended"
        )),
        _ => Thrown::Unknown(format!("it has log above LSN {recovery} up to {hardened}")),
    }
}
