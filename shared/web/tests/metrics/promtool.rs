//! Checks metrics with Prometheus' `promtool`, which prints nothing unless there is a problem.

use std::{
    env,
    io::Write as _,
    process::{Command, Stdio},
};

/// Checks the metrics text with `promtool`. Set `PROMTOOL` to the binary's path if it is not on `PATH`.
pub fn accepts(page: &str) {
    let program = env::var("PROMTOOL").unwrap_or_else(|_| "promtool".to_owned());
    let mut command = Command::new(&program);
    command.args(["check", "metrics"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut promtool = command.spawn().unwrap_or_else(|error| panic!("{program}: {error}"));
    promtool.stdin.take().expect("it reads").write_all(page.as_bytes()).expect("promtool reads the whole input");
    let output = promtool.wait_with_output().expect("promtool exits");
    let messages = [output.stdout, output.stderr].concat();
    assert!(output.status.success() && messages.is_empty(), "{}", String::from_utf8_lossy(&messages));
}
