//! On Linux all actions work.

use baton_model::{action::ActionSpec, outcome::Fault};

pub fn check(_: &ActionSpec) -> Result<(), Fault> {
    Ok(())
}
