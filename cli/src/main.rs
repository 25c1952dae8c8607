//! The `baton` binary. All logic is in the library, so that tests can call it without spawning a process.

fn main() -> std::process::ExitCode {
    baton_cli::start()
}
