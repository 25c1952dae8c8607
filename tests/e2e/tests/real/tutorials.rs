//! Runs the tutorials in `docs/tutorials` as printed.

pub mod postgresql;
mod site;
mod your_application;

mod long {
    mod lab;
}
