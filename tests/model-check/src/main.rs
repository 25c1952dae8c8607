//! The `cargo model` command, which runs the model checks named on the command line. By default it runs the full ones,
//! and with `--bounded` those that are too large to finish.

use std::{process::ExitCode, sync::Mutex, thread};

use baton_exploration::extents::{self, ModelSize, NamedModelCheckConfig};

/// Each model takes one CPU, and up to several gigabytes.
const WORKERS: usize = 2;

fn main() -> ExitCode {
    let requested: Vec<String> = std::env::args().skip(1).collect();
    let known = extents::all();
    let matches = |name: &str, entry: &NamedModelCheckConfig| {
        entry.name == name || (name == "--bounded" && entry.size == ModelSize::Bounded)
    };
    if let Some(unknown) = requested.iter().find(|name| !known.iter().any(|entry| matches(name, entry))) {
        eprintln!("unknown exploration {unknown}; pass --bounded, or some of these:");
        known.iter().for_each(|entry| eprintln!("  {} ({:?})", entry.name, entry.size));
        return ExitCode::from(2);
    }

    let queue = Mutex::new(known.iter().filter(|entry| match requested.as_slice() {
        [] => entry.size == ModelSize::Full,
        names => names.iter().any(|name| matches(name, entry)),
    }));
    let next = || queue.lock().expect("the lock is not poisoned").next();
    let count_failures = || std::iter::from_fn(next).filter(|entry| !check(entry)).count();
    let failures: usize = thread::scope(|scope| {
        let workers = [(); WORKERS].map(|()| scope.spawn(count_failures));
        workers.into_iter().map(|worker| worker.join().expect("a model does not panic")).sum()
    });

    if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Explores a model, prints the result, and returns whether it passed.
fn check(entry: &NamedModelCheckConfig) -> bool {
    let result = entry.extent.explore(entry.size.states_max());
    let has_passed = match entry.size {
        ModelSize::Small | ModelSize::Full => result.is_proof(),
        ModelSize::Bounded => result.violations.is_empty(),
    };
    println!("{} {}: {result}", entry.name, if has_passed { "passed" } else { "FAILED" });
    has_passed
}
