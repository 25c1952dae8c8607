//! The sample groups in `deploy/samples`, on real MariaDB and Redis servers.

mod mariadb;
mod mariadb_servers;
mod redis;
mod sample_group;
