//! Teradata Data Mover with real processes and real PostgreSQL servers: the lab scenario, a kill at every step of every
//! runbook, and a test of the split-brain checker.

mod automatic;
mod crashes;
mod driver;
mod split_brain_check;
mod still_runs;
mod story;
mod unhealthy_standby;
mod switchback;
