//! On Linux all actions work.

use baton_model::outcome::Fault;

pub fn check(_: &str) -> Result<(), Fault> {
    Ok(())
}
