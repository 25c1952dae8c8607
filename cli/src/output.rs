//! Turns documents into text. Width, colours, time zone and time are passed in, so that golden files can hold every picture.

pub mod look;
pub mod text;
pub use baton_model::time::shown as time;

pub mod line;
pub mod table;

pub mod bill;
mod stdin;
pub mod plan;
pub mod replication;
pub mod run;
pub mod bookings;
pub mod drills;
pub mod tree;
pub mod changes;

pub mod matters;
pub mod groups;
pub mod health;
pub mod readiness;
pub mod cluster;
pub mod lost_rows;
pub mod notices;
pub mod quarter;
