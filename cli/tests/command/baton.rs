//! Runs the real `baton` binary in an isolated environment.

use std::{
    path::Path,
    process::{Command, Output, Stdio},
};

pub struct CliProcessOutput {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl CliProcessOutput {
    fn from_output(output: Output) -> Self {
        Self {
            code: output.status.code().expect("the process was not killed by a signal"),
            stdout: String::from_utf8(output.stdout).unwrap(),
            stderr: String::from_utf8(output.stderr).unwrap(),
        }
    }

    #[track_caller]
    pub fn expect(self, code: i32) -> Self {
        assert_eq!(self.code, code, "stdout:\n{}\nstderr:\n{}", self.stdout, self.stderr);
        self
    }
}

/// Builds the command with a clean environment.
pub fn command(directory: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_baton"));
    command.args(arguments).current_dir(directory).env_clear().env("TZ", "UTC").env("LANG", "C.UTF-8");
    command.env("HOME", directory).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs the command to completion.
pub fn run(directory: &Path, arguments: &[&str]) -> CliProcessOutput {
    run_to_completion(command(directory, arguments))
}

pub fn run_to_completion(mut command: Command) -> CliProcessOutput {
    CliProcessOutput::from_output(command.output().unwrap())
}
