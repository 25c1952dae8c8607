//! Console page tests against a mock backend, with no network and no coordinator.

#[path = "../../../tests/command/clusters.rs"]
#[allow(dead_code)]
mod clusters;
#[path = "../../../tests/command/documents.rs"]
#[allow(dead_code)]
mod documents;
#[path = "../../../tests/command/situations.rs"]
mod situations;

mod browser;
mod form;
mod text;

mod authentication;
mod run_commands;
mod rendering;
mod starting;
mod changed_options;
mod consent;
mod diagrams;
mod run_list;
mod site_moves;
mod group_commands;
mod team;
