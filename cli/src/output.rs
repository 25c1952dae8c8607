//! Renders API views as text. Width, color, time zone and the current time are parameters, so that all output can be
//! golden-tested.

pub mod style;
pub mod text;
pub use baton_model::time::display as time;

pub mod line;
pub mod table;

pub mod data_loss;
pub mod diff;
pub mod plan;
pub mod products;
pub mod replication;
pub mod run;
pub mod site;
pub mod scheduled_runs;
pub mod drills;
pub mod tree;
mod verdict;
pub mod changes;

pub mod alerts;
pub mod groups;
pub mod summary;
pub mod doctor;
pub mod health;
pub mod readiness;
pub mod cluster;
pub mod explanation;
pub mod lost_rows;
pub mod notifications;
pub mod quarter;
pub mod rehearsals;
