//! The inventory of what a planned move would leave behind on a primary, and the refusal that results from it.

use baton_encoding::join_truncated;
use baton_model::outcome::{DryRunObservation, Fault};
use serde_json::json;

/// A refusal must fit into a task's report.
const NAMES_MAX: usize = 20;

/// A kind of thing that replication does not carry to the new primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnreplicatedKind {
    UnloggedTable,
    MemoryTable,
    LogicalSlot,
}

impl UnreplicatedKind {
    fn loss(self) -> &'static str {
        match self {
            Self::UnloggedTable => "the contents of the unlogged",
            Self::MemoryTable => "the rows of the MEMORY table",
            Self::LogicalSlot => "the logical replication slot",
        }
    }

    fn how_to_keep(self) -> &'static str {
        match self {
            Self::UnloggedTable => "To keep the tables, run ALTER TABLE … SET LOGGED",
            Self::MemoryTable => "To keep the rows, copy them into an InnoDB table",
            Self::LogicalSlot => "To keep the slot, list it in vars.permanent_slots",
        }
    }

    fn setting(self) -> &'static str {
        match self {
            Self::UnloggedTable | Self::MemoryTable => "disposable_tables",
            Self::LogicalSlot => "disposable_slots",
        }
    }
}

/// Whether the group file declares `name` disposable. A final `*` matches any text.
pub fn is_disposable(name: &str, disposable: &[String]) -> bool {
    disposable.iter().any(|entry| entry.strip_suffix('*').map_or(entry == name, |prefix| name.starts_with(prefix)))
}

/// What a move would lose without consent.
#[derive(Debug, Default)]
pub struct UnreplicatedInventory {
    losses: Vec<String>,
    remedies: Vec<String>,
}

impl UnreplicatedInventory {
    /// Adds the `names` that are not `disposable`.
    pub fn add(&mut self, kind: UnreplicatedKind, names: &[String], disposable: &[String]) {
        let lost = Vec::from_iter(names.iter().filter(|name| !is_disposable(name, disposable)));
        if lost.is_empty() {
            return;
        }

        self.losses.push(format!("{} {}", kind.loss(), join_truncated(&lost, NAMES_MAX)));

        let entries = disposable.iter().chain(lost.iter().copied().take(NAMES_MAX));
        let entries = Vec::from_iter(entries.map(|entry| json!(entry).to_string())).join(", ");
        let wildcard = if lost.len() > NAMES_MAX { " (a final * matches any text)" } else { "" };
        self.remedies.push(format!(
            "{}. To accept the loss, apply the group file with this in its vars{wildcard}: {}: [{entries}]",
            kind.how_to_keep(),
            kind.setting()
        ));
    }

    /// Fails unless the inventory is empty.
    pub fn check(self) -> Result<(), Fault> {
        if self.losses.is_empty() {
            return Ok(());
        }
        let message = format!("a move would lose {}", self.losses.join(", and "));
        Err(Fault::new(btn::MOVE_WOULD_LOSE_DATA, message, self.remedies.join(". ")))
    }

    /// The result of a precheck's dry run.
    pub fn observation(self) -> DryRunObservation {
        match self.check() {
            Ok(()) => DryRunObservation::InPlace { note: NOTHING_IS_LOST.to_owned() },
            Err(fault) => DryRunObservation::Differs { change: format!("{}. {}", fault.message, fault.remedy) },
        }
    }
}

pub const NOTHING_IS_LOST: &str = "a move leaves nothing behind that is not disposable";

/// The error for tables that could not be read. `pattern` is the entry that would declare them disposable.
pub fn unreadable_tables_fault(pattern: &str, reason: &str) -> Fault {
    let message = format!("cannot check whether a move would lose rows of {pattern}: {reason}");
    let remedy = format!("Correct that and try again, or add {} to vars.disposable_tables.", json!(pattern));
    Fault::new(btn::MOVE_WOULD_LOSE_DATA, message, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn only_a_final_star_is_a_wildcard() {
        for (entry, expected) in [
            ("shop.public.carts", true),
            ("shop.public.cart", false),
            ("carts", false),
            ("shop.*", true),
            ("*", true),
            ("*.carts", false),
            ("shop2.*", false),
        ] {
            assert_eq!(is_disposable("shop.public.carts", &names(&[entry])), expected, "{entry}");
        }
    }

    #[test]
    fn refusal_prints_a_line_that_keeps_earlier_entries() {
        let mut inventory = UnreplicatedInventory::default();
        inventory.add(UnreplicatedKind::UnloggedTable, &names(&["a.b.c", r#"d.e."F""#]), &names(&["a.*"]));

        let fault = inventory.check().expect_err("a table is not disposable");
        assert!(!fault.message.contains("a.b.c"), "{fault}");
        assert!(fault.remedy.ends_with(r#"disposable_tables: ["a.*", "d.e.\"F\""]"#), "{fault}");
    }
}
