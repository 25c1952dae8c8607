//! Fuzzes each parser briefly; none may fail. `cargo fuzz-parsers --seconds 60` runs longer. Also checks that the
//! fuzzer detects a broken parser.

use std::time::Duration;

use baton_fuzz::{
    fuzzer::{feed, fuzz},
    target::{self, FuzzTarget},
};

/// The fuzzing time per parser.
fn fuzzing_time_per_parser() -> Duration {
    let seconds = std::env::var("BATON_FUZZ_SECONDS").ok().and_then(|text| text.parse().ok());
    Duration::from_secs_f64(seconds.unwrap_or(0.5))
}

#[test]
fn parsers_survive_short_fuzzing_run() {
    let seed = std::env::var("BATON_FUZZ_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(20_26_11);
    for target in target::all() {
        // A busy machine may finish only one case in the usual time.
        let result = match fuzz(target, seed, fuzzing_time_per_parser(), None) {
            Ok(stats) if stats.shapes <= 1 => fuzz(target, seed, 20 * fuzzing_time_per_parser(), None),
            result => result,
        };
        match result {
            Ok(stats) => {
                eprintln!("{}: {stats}", target.name);
                assert!(stats.cases > 0 && stats.shapes > 1, "{} produced only one result shape: {stats}", target.name);
            }
            Err(failure) => {
                panic!(
                    "{} (seed {seed}): {}: {:?}",
                    target.name,
                    failure.message,
                    String::from_utf8_lossy(&failure.case)
                )
            }
        }
    }
}

/// The seed inputs are this repository's own files. If a fuzz target rejected all of them, fuzzing would test only its
/// error paths.
#[test]
fn unmodified_seed_inputs_pass_every_fuzz_target() {
    for target in target::all() {
        let corpus = (target.corpus)();
        assert!(!corpus.is_empty(), "{} has an empty corpus", target.name);
        for case in &corpus {
            feed(target, case).unwrap_or_else(|failure| panic!("{}: {}", target.name, failure.message));
        }
    }
}

fn seed_corpus() -> Vec<Vec<u8>> {
    vec![b"alpha: 1\nbeta: [2, 3]\n".to_vec()]
}

#[test]
fn fuzzer_detects_panicking_and_slow_parsers() {
    let panicking = FuzzTarget {
        name: "breaks",
        description: "",
        corpus: seed_corpus,
        feed: |case| {
            assert!(!case.windows(2).any(|two| two == b"[["), "two brackets");
            0
        },
    };
    let failure = fuzz(&panicking, 1, Duration::from_secs(20), None).expect_err("the fuzzer finds the panic");
    assert!(failure.message.contains("two brackets"), "{}", failure.message);
    assert!(feed(&panicking, &failure.case).is_err(), "the saved case reproduces the failure");
    assert!(feed(&panicking, b"[ [").is_ok());

    let slow = FuzzTarget {
        name: "slow",
        description: "",
        corpus: seed_corpus,
        feed: |case| {
            let mut sum = 1_u64;
            while case.len() > 24 && sum != 0 {
                sum = sum.wrapping_mul(3) | 1;
                if rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).tv_sec % 1000 > 3 {
                    break;
                }
            }
            sum
        },
    };
    let failure = fuzz(&slow, 1, Duration::from_secs(30), None).expect_err("the fuzzer finds the slow input");
    assert!(failure.message.contains("of CPU time"), "{}", failure.message);
}
