//! Avaya POM with real processes: the lab scenario, a kill at every step, refusals, and the safety of a planned
//! switchover.

mod crashes;
mod driver;
mod planned;
mod refused;
mod story;
