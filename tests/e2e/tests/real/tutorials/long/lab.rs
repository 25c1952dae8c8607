//! Follows `docs/tutorials/try-it.md`. `cargo lab` is replaced with the lab binary that is already built.

use std::{fs, os::unix::fs::symlink, process::Command, time::Duration};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    horizon::find_lab_binary,
    processes::{TestChildProcess, TestProcessRegistry},
};
use baton_system_tests::{CommandOutput, code_blocks::read_code_blocks};
use baton_test_kit::poll::poll_until;
use rustix::process::Signal;

const TIMEOUT: Duration = Duration::from_secs(300);

#[test]
fn lab_tutorial_works_as_printed() -> Result<()> {
    let (directory, program) = (tempfile::tempdir()?, find_lab_binary().context("baton-lab is not built")?);
    fs::create_dir(directory.path().join("target"))?;
    symlink(program.parent().context("a directory")?, directory.path().join("target/lab"))?;
    let blocks = read_code_blocks("tutorials/try-it.md");
    let mut command = Command::new(program);
    command.args(blocks[0].text.strip_prefix("cargo lab ").context("the first block")?.split_whitespace());

    let (registry, _) = TestProcessRegistry::create_with_cleanup(directory.path())?;
    let log = directory.path().join("lab.log");
    let mut lab = TestChildProcess::start(&registry, "lab", None, command, &log)?;
    let export = poll_until(TIMEOUT, "end of the scenario", || {
        let output = fs::read_to_string(&log)?;
        match output.lines().find(|line| line.trim_start().starts_with("export ")) {
            Some(line) => Ok(Ok(line.to_owned())),
            None if lab.exit_status().is_some() => Ok(Err(anyhow::anyhow!("the lab has exited: {output}"))),
            None => anyhow::bail!("{output}"),
        }
    })??;

    let commands: String = blocks[1..].iter().map(|block| block.text.as_str()).collect();
    let mut shell = Command::new("sh");
    shell.args(["-ec", &format!("{export}\n{commands}")]).current_dir(directory.path());
    let CommandOutput { code, stdout, stderr } = CommandOutput::of(shell.output()?);
    ensure!(code == 0, "{stdout}{stderr}");

    lab.signal(Signal::INT);
    let status = poll_until(TIMEOUT, "exit of the lab", || lab.exit_status().context("it is still running"))?;
    ensure!(status.success(), "{status}: {}", fs::read_to_string(&log)?);
    Ok(())
}
