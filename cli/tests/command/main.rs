//! CLI tests: golden output, the real binary, and mock coordinators over mTLS.

mod baton;
mod coordinator;
mod documents;
mod clusters;

mod help;
mod messages;
mod rendering;
mod plan_text;
mod signing;
mod data_loss;
mod prompts;
mod offline;
mod explain;
mod error_reference;
mod products;
mod product_revisions;
mod init;
mod init_replication;
mod cluster_init;
mod upgrades;
mod plain_files;
mod policy;
mod requests;
mod audit;
mod backup;
mod starting;
mod watching;
mod task_files;
mod web;
mod manual;
mod book;
mod command_reference;
mod options;
mod packages;
mod package_scripts;
