//! Runs the tutorials, and the how-to guides that build on them, as printed.

pub mod postgresql;
mod site;
mod your_application;

mod long {
    mod ansible;
    mod emergency;
    mod lab;
    mod maintenance;
    mod major_upgrade;
    mod power_fencing;
    mod production;
    mod services;
}
