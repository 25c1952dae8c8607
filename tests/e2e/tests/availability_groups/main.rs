//! Avaya POM and Genesys Framework on the SQL Server simulator: unhealthy secondaries, rollback, and data loss.

mod contract;
mod faults;
mod forecast;
mod genesys;
mod operator;
mod pom;

mod long {
    mod clusterless;
}
