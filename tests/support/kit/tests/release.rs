//! Tests how `tests/long release` resumes, with small parts in a repository of their own.

use std::process::Command;

use baton_test_kit::repository;

const SET_UP: &str = r#"
git init --quiet && echo target >.gitignore && mkdir target && echo 1 >code.rs || exit
. "$0/budget.sh" && . "$0/release.sh"
steady() { printf 'steady ' >&3; }
fragile() { printf 'fragile ' >&3; [ ! -e target/broken ]; }
suite() { release steady fragile 3>&1 >/dev/null; echo "$?"; }
"#;

fn run_script(script: &str) -> String {
    let directory = tempfile::tempdir().expect("a directory");
    let mut command = Command::new("sh");
    command.args(["-uc", &format!("{SET_UP}{script}")]).arg(repository::root().join("tests/support"));

    let output = command.current_dir(&directory).output().expect("sh runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

#[test]
fn repeated_suite_skips_passed_parts() {
    let output = run_script("touch target/broken; suite; rm target/broken; suite; echo text >page.md; suite");
    assert_eq!(output, "steady fragile 1\nfragile 0\n0\n");
}

#[test]
fn edit_repeats_every_part_starting_with_the_failed() {
    let output = run_script("touch target/broken; suite; rm target/broken; echo 2 >code.rs; suite");
    assert_eq!(output, "steady fragile 1\nfragile steady 0\n");
}

#[test]
fn edit_during_the_suite_fails_it() {
    assert_eq!(run_script("fragile() { echo 2 >code.rs; }; suite"), "steady 1\n");
}

#[test]
fn suite_fails_beyond_its_budget_of_installations() {
    let parts = r#"steady() { seq 2 >>"$BATON_INSTALLATIONS"; }; fragile() { echo 3 >>"$BATON_INSTALLATIONS"; }"#;
    assert_eq!(run_script(&format!("{parts}; release_budget=3; suite; release_budget=2; suite")), "0\n1\n");
}

/// Uses the real test runner, whose output and configuration the script depends on.
#[test]
fn untried_tests_and_passes_on_retry_fail_the_part() {
    let output = run_script(
        r#"
unset CARGO_TARGET_DIR RUSTC_WORKSPACE_WRAPPER
printf '[package]\nname = "sample"\nedition = "2024"\n[lib]\npath = "code.rs"\n' >Cargo.toml
cat >code.rs <<'END'
fn has(file: &str) -> bool { std::fs::exists(file).unwrap() }
#[test] fn runs_once() { std::fs::create_dir("ran").unwrap() }
#[test] fn needs_fix() { assert!(has("fix")) }
#[test] fn needs_tool() { if !has("tool") { eprintln!("NOT TRIED") } }
END
for change in 'touch fix' 'touch tool' true 'rm -r log ran fix' 'touch fix'; do
    $change
    resume_tests "$PWD/log" cargo nextest run --offline --no-fail-fast >&2
    echo "$?" $(test_results log | cut -d' ' -f1 | sort)
done
"#,
    );
    assert_eq!(
        output,
        "1 PASS PASS UNTRIED\n0 PASS PASS PASS\n0 PASS PASS PASS\n1 FAIL PASS PASS\n1 FLAKY PASS PASS\n"
    );
}
