//! Formats command lines for display: redacted and truncated. They appear in plans, errors and logs, and any program's
//! arguments may contain a password.

use crate::secrets::passwords;

/// Character limit for a status line that also contains other text.
const BRIEF_CHARS_MAX: usize = 80;
/// Character limit for an error or a note.
const SHORT_CHARS_MAX: usize = 160;
/// Maximum length of a command line shown in a plan. It is large so that two processes of the same program can be told
/// apart. A Java server's command line can be kilobytes long.
const LONG_CHARS_MAX: usize = 600;

/// Formats a command line for a status line.
pub fn brief(arguments: &[String]) -> String {
    elide_middle(&passwords::mask_arguments(arguments), BRIEF_CHARS_MAX)
}

/// Formats a command line for an error or a note.
pub fn short(arguments: &[String]) -> String {
    elide_middle(&passwords::mask_arguments(arguments), SHORT_CHARS_MAX)
}

/// As [`short`], for a command line that is already one string.
pub fn joined(command: &str) -> String {
    elide_middle(&passwords::mask_command_line(command), SHORT_CHARS_MAX)
}

/// Formats a command line for the list of processes that a step would stop.
pub fn long(arguments: &[String]) -> String {
    elide_middle(&passwords::mask_arguments(arguments), LONG_CHARS_MAX)
}

/// Collapses the text to one line. If it is too long, cuts out the middle, because the end of a command line often
/// identifies the server.
fn elide_middle(text: &str, characters_max: usize) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let count = line.chars().count();
    if count <= characters_max {
        return line;
    }
    let tail = characters_max / 3;
    let begin: String = line.chars().take(characters_max - tail).collect();
    let end: String = line.chars().skip(count - tail).collect();

    // Any argument may be a password, and the coordinators cannot recognize a short part of one.
    let begin = begin.rsplit_once(' ').map_or(begin.as_str(), |(words, _)| words);
    let end = end.split_once(' ').map_or(end.as_str(), |(_, words)| words);
    format!("{begin} … {end}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_command_line_is_shortened_and_its_password_hidden() {
        let mut arguments = vec!["/usr/bin/java".to_owned(), "-Ddb.password=hunter2".to_owned()];
        arguments.extend((0..200).map(|number| format!("-Dä{number}=1\n")));
        arguments.push("com.example.Server".to_owned());
        let shown = short(&arguments);
        assert!(shown.starts_with("/usr/bin/java -Ddb.password=[hidden] ") && shown.ends_with(" com.example.Server"));
        assert!(shown.chars().count() <= SHORT_CHARS_MAX + 3 && shown.contains("=1 … -Dä"), "{shown}");
        assert!(!long(&arguments).contains(['\n']) && !long(&arguments).contains("hunter2"));
        assert_eq!(short(&["/bin/true".to_owned()]), "/bin/true");
    }
}
