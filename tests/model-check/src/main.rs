//! The `cargo model` command, which runs the model checks named on the command line. By default it runs all those that
//! are too large for the test suite.

use std::process::ExitCode;

use baton_exploration::extents;

fn main() -> ExitCode {
    let requested: Vec<String> = std::env::args().skip(1).collect();
    let known = extents::all();
    if let Some(unknown) = requested.iter().find(|name| known.iter().all(|entry| entry.name != **name)) {
        eprintln!("unknown exploration {unknown}; available explorations:");
        known.iter().for_each(|entry| eprintln!("  {}{}", entry.name, if entry.full { "" } else { " (small)" }));
        return ExitCode::from(2);
    }
    let mut all_complete = true;
    for entry in known
        .iter()
        .filter(|entry| if requested.is_empty() { entry.full } else { requested.iter().any(|n| n == entry.name) })
    {
        println!("{}: {:?}", entry.name, entry.extent);
        let exploration = entry.extent.explore();
        println!("{exploration}");
        all_complete &= exploration.complete;
    }
    if all_complete { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
