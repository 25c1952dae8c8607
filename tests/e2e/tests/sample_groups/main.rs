//! The shipped sample groups on real MariaDB, MySQL and Redis servers, and the policies of the products' examples.

mod mariadb;
mod mariadb_contract;
mod mariadb_emergency;
mod mariadb_events;
mod mariadb_fence;
mod mariadb_forecast;
mod mariadb_lived_in;
mod mariadb_pair;
mod mariadb_silent_agent;
mod mysql;
mod mysql_hosts;
mod policies;
mod redis;
mod sample_group;
