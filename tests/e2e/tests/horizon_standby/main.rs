//! Tests Horizon DaaS with an unhealthy standby, on real PostgreSQL and Slony-I. The tests cover the reported status,
//! refused runs, rollback and rejoin.

mod contract;
mod lab;
mod moves;

mod long {
    mod unhealthy;
}
