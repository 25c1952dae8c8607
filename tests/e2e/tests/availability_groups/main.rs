//! The products for availability groups on the SQL Server simulator: unhealthy secondaries, rollback, and data loss.

mod contract;
mod faults;
mod genesys;
mod operator;
mod plain;
mod pom;

mod long {
    mod clusterless;
    mod recreation;
}
