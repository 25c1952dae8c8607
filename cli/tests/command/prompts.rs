//! Tests interactive prompts on a pseudo-terminal.

use std::{
    fs::File,
    io::{Read as _, Write as _},
    process::Stdio,
};

use baton_model::{outcome::Fault, plan::RunbookKind};
use rustix::{
    fs::{Mode, OFlags, open},
    pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt},
};

use crate::{coordinator::CliFixture, data_loss, documents};

/// Runs the command on a pseudo-terminal and replies to each prompt with the next of `answers`. Returns the exit code
/// and all terminal output.
fn run_on_terminal(cli: &CliFixture, arguments: &[&str], answers: &[&str]) -> (i32, String) {
    let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&master).unwrap();
    unlockpt(&master).unwrap();
    let name = ptsname(&master, Vec::new()).unwrap();
    let slave = || Stdio::from(open(&name, OFlags::RDWR | OFlags::NOCTTY, Mode::empty()).unwrap());
    let mut command = cli.command(arguments);
    command.stdin(slave()).stderr(slave());
    let mut child = command.spawn().unwrap();
    // Close our copies of the slave end, so that reading stops when the command exits.
    drop(command);
    let mut terminal = File::from(master);
    let (mut output, mut answered, mut buffer) = (String::new(), 0, [0; 4096]);
    // The master returns EIO once the slave end is closed.
    while let Ok(bytes @ 1..) = terminal.read(&mut buffer) {
        output.push_str(&String::from_utf8_lossy(&buffer[..bytes]));
        let prompts = output.matches("to cancel: ").count() + output.matches("start it: ").count();
        if prompts > answered {
            let answer = answers.get(answered).unwrap_or_else(|| panic!("asked once more than expected:\n{output}"));
            terminal.write_all(format!("{answer}\n").as_bytes()).unwrap();
            answered += 1;
        }
    }
    let code = child.wait().unwrap().code().expect("the process was not killed by a signal");
    assert_eq!(answered, answers.len(), "asked less often than expected:\n{output}");
    (code, output)
}

const FAILOVER: [&str; 3] = ["failover", "pom", "--accept-data-loss"];

#[test]
fn typing_group_name_accepts_data_loss_and_starts_run() {
    let cli = CliFixture::with_plan(data_loss::plan_view());
    let (code, output) = run_on_terminal(&cli, &FAILOVER, &["pom"]);
    assert_eq!(code, 0, "{output}");
    let (before, _) = output.split_once("Type the group name").expect("the command prompted for the group name");
    assert!(before.contains("SQL1 had") && before.contains("Worst case: prices"), "the estimate comes first\n{output}");
    assert!(before.contains("\x1b[1m"), "the plan keeps its colours\n{output}");
    assert_eq!(cli.state().starts[0].accepted_data_loss, "pom");
    let (_, plain) = run_on_terminal(&cli, &["failover", "pom", "--accept-data-loss", "--no-color"], &["pom"]);
    assert!(plain.contains("Worst case: prices") && !plain.contains("\x1b["), "{plain}");
}

#[test]
fn wrong_answer_at_prompt_starts_no_run() {
    let cli = CliFixture::with_plan(data_loss::plan_view());
    for (answer, expected) in [("yes", "name \"pom\", got \"yes\""), ("", "got \"\""), ("Pom", "got \"Pom\"")] {
        let (code, output) = run_on_terminal(&cli, &FAILOVER, &[answer]);
        assert!(code == 5 && output.contains("BTN-0171") && output.contains(expected), "{code}\n{output}");
    }
    // Without `--accept-data-loss`, the command does not prompt for the group name.
    let (code, output) = run_on_terminal(&cli, &["failover", "pom"], &[]);
    assert!(code == 5 && output.contains("BTN-0170"), "{code}\n{output}");
    // Passing the name accepts the data loss, but the start still needs confirmation.
    let (code, output) = run_on_terminal(&cli, &["failover", "pom", "--accept-data-loss=pom"], &["no"]);
    assert!(code == 5 && output.contains("BTN-0807 not confirmed: expected \"yes\", got \"no\"."), "{code}\n{output}");
    assert!(cli.state().starts.is_empty());
}

#[test]
fn error_mentions_explain_command_only_on_terminal() {
    let cli = CliFixture::with_plan(data_loss::plan_view());
    let (_, output) = run_on_terminal(&cli, &["failover", "pom"], &[]);
    assert!(output.contains("run \"baton explain BTN-0170\""), "{output}");
    let piped = crate::baton::run_to_completion(cli.command(&["failover", "pom"])).expect(5);
    assert!(!piped.stderr.contains("baton explain"), "{}", piped.stderr);
    let (code, output) = run_on_terminal(&cli, &["explain", "9999"], &[]);
    assert!(code == 2 && !output.contains("baton explain"), "{output}");
}

#[test]
fn group_name_prompt_appears_even_without_data_loss_estimate() {
    let cli = CliFixture::with_plan(documents::plan(RunbookKind::Forced));
    let (code, output) = run_on_terminal(&cli, &FAILOVER, &["yes"]);
    assert!(code == 5 && output.contains("BTN-0171"), "{code}\n{output}");
    let (code, output) = run_on_terminal(&cli, &FAILOVER, &["pom"]);
    assert_eq!(code, 0, "{output}");
    // Without `--accept-data-loss`, answering "yes" starts the run. The summary of the run's effect is shown only once,
    // above the prompt.
    let (code, output) = run_on_terminal(&cli, &["failover", "pom"], &["yes"]);
    assert_eq!((code, output.matches("db2 becomes primary of pom").count()), (0, 1), "{output}");
    let script = cli.state();
    let accepted: Vec<&str> = script.starts.iter().map(|start| start.accepted_data_loss.as_str()).collect();
    assert_eq!(accepted, ["pom", ""]);
}

#[test]
fn operator_is_prompted_again_when_data_loss_estimate_increases() {
    let cli = CliFixture::with_plan(data_loss::plan_view());
    let worse = Fault::new("BTN-0172", "the data-loss bill got worse since it was shown: stock was not in it.", "");
    cli.state().start_rejection = Some(worse);
    let (code, output) = run_on_terminal(&cli, &FAILOVER, &["pom", "leave it"]);
    assert!(code == 5 && output.contains("BTN-0172") && output.contains("BTN-0171"), "{code}\n{output}");
    assert_eq!(output.matches("Worst case: prices").count(), 2, "shown twice\n{output}");
    let script = cli.state();
    assert_eq!((script.plans.len(), script.starts.len()), (2, 1));
}

/// The command stays in the test's process group, as it would in a script's.
#[test]
fn drill_does_not_prompt_in_script_with_terminal() {
    let act_response = Some(serde_json::json!({ "done": true }));
    let cli = CliFixture::with(|state| state.act_response = act_response);

    let (code, output) = run_on_terminal(&cli, &["drill", "start", "pom", "--reason", "audit"], &[]);

    assert_eq!(code, 0, "{output}");
    let script = cli.state();
    assert_eq!(script.acts.len(), 1);
    assert!(!script.queries.iter().any(|query| query == "group pom"), "only the prompt needs the group's status");
}
