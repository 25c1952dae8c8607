//! Teradata Data Mover as real processes with real PostgreSQL servers: the story, a kill at every step of every
//! runbook, and a test that the judge notices two active sides.

mod automatic;
mod crashes;
mod driver;
mod judge;
mod still_runs;
mod story;
mod unfit_standby;
mod way_back;
