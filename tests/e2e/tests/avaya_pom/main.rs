//! Avaya POM with real processes: the lab scenario, SQL Server crashes, refusals, and the safety of a planned
//! switchover.

mod crashes;
mod driver;
mod planned;
mod refused;
mod story;
