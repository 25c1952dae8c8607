//! Teradata Data Mover with real processes and real PostgreSQL servers: the lab scenario, automatic failover, refusals,
//! and a test of the split-brain checker.

mod automatic;
mod driver;
mod split_brain_check;
mod component_restart;
mod story;
mod unhealthy_standby;
mod switchback;
