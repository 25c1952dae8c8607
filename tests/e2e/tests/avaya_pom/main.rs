//! Avaya POM with real processes: the lab scenario, SQL Server crashes, refusals, and the safety of a planned
//! switchover.

mod driver;
mod planned;
mod story;

mod long {
    mod crashes;
    mod refused;
}
