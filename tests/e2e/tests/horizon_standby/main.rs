//! Horizon DaaS with an unhealthy standby, on real PostgreSQL and Slony-I: status, admission, rollback and rejoin.

mod lab;
mod moves;
mod unhealthy;
