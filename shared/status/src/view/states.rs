//! The states of members, runs and automatic failover, with their names in JSON.

use baton_model::open_enum;

open_enum! {
    pub enum MemberStanding {
        Primary = "primary",
        Standby = "standby",
        /// The member must rejoin replication.
        Detached = "detached",
        /// An operator has declared the member permanently gone.
        Lost = "lost",
    }
}

open_enum! {
    pub enum RunPhaseView {
        /// An automatic run is rechecking the failure that triggered it.
        Checking = "checking",
        Running = "running",
        Halted = "halted",
        Aborting = "aborting",
        AbortHalted = "abort halted",
        Succeeded = "succeeded",
        Aborted = "aborted",
        RolledBack = "rolled back",
    }
}

open_enum! {
    pub enum AutoFailoverMode {
        Off = "off",
        Observe = "observe",
        On = "on",
        ManualOnly = "manual only",
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use serde::{Serialize, de::DeserializeOwned};
    use serde_json::json;

    use super::*;

    fn assert_names<T: Serialize + DeserializeOwned + PartialEq + Debug>(values: &[T], names: &[&str]) {
        assert_eq!(json!(values), json!(names));
        assert_eq!(serde_json::from_value::<Vec<T>>(json!(names)).unwrap(), values);
    }

    #[test]
    fn states_keep_their_released_names() {
        use {AutoFailoverMode::*, MemberStanding::*, RunPhaseView::*};

        assert_names(&[Primary, Standby, Detached, Lost], &["primary", "standby", "detached", "lost"]);
        assert_names(&[Off, Observe, On, ManualOnly], &["off", "observe", "on", "manual only"]);
        assert_names(
            &[Checking, Running, Halted, Aborting, AbortHalted, Succeeded, Aborted, RolledBack],
            &["checking", "running", "halted", "aborting", "abort halted", "succeeded", "aborted", "rolled back"],
        );
    }

    #[test]
    fn state_from_newer_version_is_kept_unchanged() {
        assert_names(&[MemberStanding::Other("witness".to_owned())], &["witness"]);
    }
}
