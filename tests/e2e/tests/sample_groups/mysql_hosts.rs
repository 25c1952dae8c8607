//! MariaDB and MySQL on hosts with their own networks: fencing, semi-synchronous replication and several replicas.

mod add_ons;
mod contract;
mod failover;
mod fencing;
mod fixture;
mod random_faults;
mod several_replicas;
mod semi_sync;

/// Declares a test for each flavor. The function gets the flavor, and returns a `Result`.
macro_rules! flavor_tests {
    ($($check:ident),+ $(,)?) => {$(
        mod $check {
            use baton_lab::mariadb::Flavor;

            #[test]
            fn mariadb() -> anyhow::Result<()> {
                super::$check(Flavor::MariaDb)
            }

            #[test]
            fn mysql() -> anyhow::Result<()> {
                super::$check(Flavor::MySql("8.4"))
            }
        }
    )+};
}

use flavor_tests;
