//! Warnings for the plan: what would prevent a rewind or a new copy.

use std::fs;

use baton_model::action::pg::AtWorst;

use super::{Way, text};
use crate::{action::pg::upstream::run, secrets::Secret};

impl Way<'_> {
    /// Each warning starts with a semicolon, to follow another sentence.
    pub(super) async fn rebuild_warnings(&self) -> String {
        let mut warnings = String::new();
        if self.wish.at_worst >= AtWorst::Rewind && self.is_rewind_impossible().await {
            warnings += "; pg_rewind cannot be used without wal_log_hints or data checksums, so a diverged server \
                         needs a full copy";
        }
        let has_tablespaces =
            fs::read_dir(self.server.data.join("pg_tblspc")).is_ok_and(|mut dir| dir.next().is_some());
        if self.wish.at_worst == AtWorst::Copy && has_tablespaces {
            warnings += "; it has tablespaces, so a full copy halts until you move their directories away";
        }
        warnings
    }

    async fn is_rewind_impossible(&self) -> bool {
        let arguments = vec!["pg_controldata".to_owned(), text(&self.server.data)];
        let english = vec![("LC_ALL".to_owned(), Secret::new("C".to_owned()))];
        let Ok(output) = run(self.server, arguments, english, self.context).await else { return false };
        let value = |key: &str| output.lines().find_map(|line| Some(line.strip_prefix(key)?.trim()));
        value("wal_log_hints setting:") == Some("off") && value("Data page checksum version:") == Some("0")
    }
}
