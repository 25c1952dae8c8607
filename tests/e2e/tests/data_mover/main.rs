//! Teradata Data Mover with real processes and real PostgreSQL servers: automatic failover, refusals, and a test of
//! the split-brain checker.

mod contract;
mod driver;
mod split_brain_check;

mod long {
    mod automatic;
    mod component_restart;
    mod harm;
    mod rejoin;
    mod switchback;
    mod unhealthy_standby;
}
