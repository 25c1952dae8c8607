//! The types that everything else works with: ids, fences, groups, runbooks, plans, orders, reports.
//!
//! Pure. This crate knows no runtime, no wire, no clock, no randomness and no files, so that every decision made over
//! these types can be tested by calling a function. Read in this order:

pub mod access;
pub mod action;
pub mod assignment;
pub mod audit;
pub mod author;
pub mod backup;
pub mod bill;
pub mod check;
pub mod diagnostic;
pub mod digest;
pub mod ended_run;
pub mod expression;
pub mod fence;
pub mod group;
pub mod ids;
pub mod likeness;
pub mod order;
pub mod outage;
pub mod outcome;
pub mod parse;
pub mod passwords;
pub mod plan;
pub mod quarter;
pub mod readiness;
pub mod replication;
pub mod runbook;
pub mod schema;
pub mod size;
pub mod text;
pub mod time;
pub mod yaml;

pub mod view;
pub mod matter;
pub mod notices;
