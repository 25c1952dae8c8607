//! Reads the numbered procedures of the manual, so that tests run their commands as printed.

use baton_test_kit::repository;

/// The page with the disaster recovery procedures, relative to `docs/`.
pub const DISASTER_RECOVERY: &str = "how-to/disaster-recovery.md";

/// One shell command from a numbered procedure in the manual.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DocumentedCommand {
    pub text: String,
    /// The machines to run the command on. The manual lists them in a shell comment, such as `# on c1, c2`. Empty if
    /// the command runs on the operator's machine.
    pub machines: Vec<String>,
}

/// Returns the commands in the numbered steps under `heading` on a manual page in `docs/`. If a step links to the
/// section "Confirm the primary", that section's commands are inserted in its place.
pub fn procedure(page: &str, heading: &str) -> Vec<DocumentedCommand> {
    let text = repository::read(format!("docs/{page}"));
    let section = text.split("\n## ").find(|section| section.starts_with(&format!("{heading}\n")));
    let section = section.unwrap_or_else(|| panic!("{page} has no section {heading:?}"));
    let mut commands = Vec::new();
    let mut in_step_code = false;
    for line in section.lines() {
        if line.starts_with(|c: char| c.is_ascii_digit()) && line.contains("(#confirm-the-primary)") {
            commands.extend(procedure(page, "Confirm the primary"));
        }
        // The indentation distinguishes the code blocks of numbered steps from other examples in the section.
        if let Some(language) = line.strip_prefix("   ```") {
            in_step_code = language == "sh";
        } else if in_step_code {
            let (text, machines) = line.split_once("# on ").unwrap_or((line, ""));
            let machines = machines.split_terminator(", ").map(str::to_owned).collect();
            commands.push(DocumentedCommand { text: text.trim().to_owned(), machines });
        }
    }
    assert!(!commands.is_empty(), "{heading:?} has no commands");
    commands
}
