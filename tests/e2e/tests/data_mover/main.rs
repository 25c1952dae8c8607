//! Teradata Data Mover with real processes and real PostgreSQL servers: automatic failover, refusals and repairs.

mod contract;
mod driver;

mod long {
    mod automatic;
    mod component_restart;
    mod harm;
    mod rejoin;
    mod switchback;
    mod unhealthy_standby;
}
