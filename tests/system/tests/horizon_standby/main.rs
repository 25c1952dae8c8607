//! Horizon DaaS with an unfit standby, on real PostgreSQL and Slony-I: status, admission, rollback and rejoin.

mod lab;
mod moves;
mod unfit;
