//! Names the actions to which an entry of an agent policy applies.

use serde::{Deserialize, Serialize};

/// The only actions that may run a command. Most of them add arguments or input of their own, or choose the user. The
/// same line would do something else in `exec.run`: a database client without arguments runs whatever its input says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CommandPurpose {
    /// Actions that change the host. Probes, samples and checks also run in dry runs, which leave no audit record.
    #[serde(rename = "changes")]
    Changes,
    #[serde(rename = "exec.powershell")]
    PowerShell,
    #[serde(rename = "fence.*")]
    Fence,
    #[serde(rename = "mysql.*")]
    MySql,
    #[serde(rename = "pg.follow")]
    PgFollow,
    #[serde(rename = "pg.rehearse")]
    PgRehearse,
    #[serde(rename = "pgbouncer.*")]
    PgBouncer,
}
