//! Tests `baton init` on each product's lab. The written file, with only the application's part added, must apply and
//! show a ready standby.

mod site;

mod long {
    mod horizon;
    mod mariadb;
    mod sql_server;
}
