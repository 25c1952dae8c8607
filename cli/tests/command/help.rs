//! Golden test of the help text of every command.

use baton_cli::help;

#[test]
fn help_of_every_command_matches_snapshot() {
    let mut all = String::new();
    let mut root = help::command().term_width(100);
    root.build();
    let mut waiting = vec![root];
    while let Some(mut command) = waiting.pop() {
        let name = command.get_display_name().unwrap_or("baton").to_owned();
        all.push_str(&format!("=== {name}\n{}\n", command.render_help()));
        let below: Vec<_> = command.get_subcommands().filter(|sub| !sub.is_hide_set()).cloned().collect();
        waiting.extend(below.into_iter().rev());
    }
    insta::assert_snapshot!("help", all);
}

fn visible_commands(parent: &clap::Command) -> impl Iterator<Item = &clap::Command> {
    parent.get_subcommands().filter(|command| !command.is_hide_set())
}

#[test]
fn top_level_help_lists_all_commands_within_two_screens() {
    let mut root = help::command().term_width(100);
    let mut grouped: Vec<&str> = help::GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
    let mut visible: Vec<&str> = visible_commands(&root).map(clap::Command::get_name).collect();
    grouped.sort_unstable();
    visible.sort_unstable();
    assert_eq!(grouped, visible);
    let text = root.render_long_help().to_string();
    assert!(text.lines().count() <= 2 * 50, "{text}");
}

#[test]
fn every_command_has_an_example() {
    let root = help::command();
    let mut pending: Vec<_> = visible_commands(&root).collect();
    while let Some(command) = pending.pop() {
        let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        assert!(examples.contains("  baton "), "{} has no example", command.get_name());
        pending.extend(visible_commands(command));
    }
}

#[test]
fn every_help_example_is_a_valid_command_line() {
    for example in help::EXAMPLES.lines() {
        // After splitting on double quotes, the pieces at odd indexes are the quoted arguments.
        let pieces = example.split('"').enumerate();
        let arguments =
            pieces.flat_map(|(n, piece)| if n % 2 == 1 { vec![piece] } else { piece.split_whitespace().collect() });
        help::command().try_get_matches_from(arguments).unwrap_or_else(|error| panic!("{example}: {error}"));
    }
}

#[test]
fn command_names_from_other_tools_get_a_hint() {
    for (line, hint) in [
        ("baton logs shop-17", "baton output RUN"),
        ("baton error BTN-0833", "baton explain CODE"),
        ("baton cancel shop-17", "baton abort RUN"),
        ("baton switchover shop --dry-run", "baton plan GROUP switchover"),
        ("baton status --json", "-o json"),
        ("baton list", "baton status"),
        ("baton pause shop -r patching", "baton auto pause GROUP"),
    ] {
        let arguments: Vec<_> = line.split(' ').map(Into::into).collect();
        let error = help::command().try_get_matches_from(&arguments).expect_err(line);
        let message = help::with_hint(error, &arguments).to_string();
        assert!(message.contains(hint), "{message}");
    }
}

#[test]
fn help_command_prints_the_help() {
    let print = |arguments: &[&str]| crate::baton::run(std::path::Path::new("."), arguments).expect(0).stdout;
    assert_eq!(print(&["help"]), print(&["--help"]));
    assert_eq!(print(&["help", "ca", "invite"]), print(&["ca", "invite", "--help"]));
}
