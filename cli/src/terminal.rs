//! Terminal detection, size and prompts. Rendering happens elsewhere.

use std::io::{self, BufRead as _, IsTerminal as _, Write as _};

use baton_platform::os;

use crate::{exit::CliExitStatus, failure::CliError, output::style::OutputStyle, values::GlobalOptions};

/// The width assumed for a terminal that does not report its size.
const WIDTH_DEFAULT: usize = 80;
/// The minimum rendering width. A narrower terminal wraps the lines itself.
const WIDTH_MIN: usize = 40;

/// A standard output stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StdOutputStream {
    /// Carries data.
    Stdout,
    /// Carries messages and prompts.
    Stderr,
}

impl StdOutputStream {
    pub fn is_terminal(self) -> bool {
        match self {
            StdOutputStream::Stdout => io::stdout().is_terminal(),
            StdOutputStream::Stderr => io::stderr().is_terminal(),
        }
    }

    /// Whether escape sequences may be written.
    pub fn supports_escapes(self) -> bool {
        interprets_escapes(self.is_terminal(), os::supports_ansi)
    }

    /// Returns the current size as (columns, rows).
    pub fn size(self) -> Option<(usize, usize)> {
        let size = match self {
            StdOutputStream::Stdout => terminal_size::terminal_size_of(io::stdout()),
            StdOutputStream::Stderr => terminal_size::terminal_size_of(io::stderr()),
        };
        size.map(|(width, height)| (usize::from(width.0), usize::from(height.0)))
    }

    /// Returns the output style for this stream.
    pub fn style(self, global: &GlobalOptions) -> OutputStyle {
        let set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        let dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        OutputStyle {
            width: self.width(),
            color: !dumb && !global.no_color && !set("NO_COLOR") && self.supports_escapes(),
            unicode: supports_unicode(self.is_terminal(), &|name| std::env::var(name).ok()),
            zone: jiff::tz::TimeZone::system(),
        }
    }

    pub fn width(self) -> usize {
        match self.size() {
            Some((width, _)) => width.max(WIDTH_MIN),
            None if self.is_terminal() => WIDTH_DEFAULT,
            None => OutputStyle::UNLIMITED_WIDTH,
        }
    }

    /// Writes all bytes. If the pipe is closed (`| head`), exits silently with the same status as SIGPIPE.
    pub fn write(self, bytes: &[u8]) -> Result<(), CliError> {
        let written = match self {
            StdOutputStream::Stdout => io::stdout().write_all(bytes).and_then(|()| io::stdout().flush()),
            StdOutputStream::Stderr => io::stderr().write_all(bytes),
        };
        match written {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => std::process::exit(128 + 13),
            Err(error) => Err(CliError::new(
                CliExitStatus::Failed,
                btn::OUTPUT_UNWRITABLE,
                format!("cannot write the output: {error}."),
                "",
            )),
            Ok(()) => Ok(()),
        }
    }
}

/// Whether interactive prompts are possible.
pub fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Prints a prompt to stderr and reads one line. Returns an empty string at end of input.
pub fn prompt(question: &str) -> Result<String, CliError> {
    StdOutputStream::Stderr.write(question.as_bytes())?;
    let mut line = String::new();
    let read = io::stdin().lock().read_line(&mut line);
    read.map_err(|error| {
        CliError::new(
            CliExitStatus::Refused,
            btn::NOT_CONFIRMED,
            format!("cannot read the answer to the confirmation prompt: {error}."),
            "",
        )
    })?;
    Ok(line.trim().to_owned())
}

/// Requires the operator to type `yes` before anything is changed.
pub fn confirm(question: &str) -> Result<(), CliError> {
    if !is_interactive() {
        let message = "confirmation is required, but there is no terminal.";
        let remedy = "Nothing was changed. Pass --yes in non-interactive use.";
        return Err(CliError::new(CliExitStatus::Refused, btn::NOT_CONFIRMED, message, remedy));
    }
    let answer = prompt(question)?;
    if answer == "yes" { Ok(()) } else { Err(not_confirmed(&answer, "changed")) }
}

/// Returns the error for any answer other than `yes`. `action` is the verb for what did not happen: `changed` or
/// `started`.
pub fn not_confirmed(answer: &str, action: &str) -> CliError {
    let message = format!("not confirmed: expected \"yes\", got {answer:?}.");
    CliError::new(
        CliExitStatus::Refused,
        btn::NOT_CONFIRMED,
        message,
        format!("Nothing was {action}. To continue, type yes in full."),
    )
}

/// Whether a stream interprets escape sequences. Consoles before Windows Server 2016 print them literally.
fn interprets_escapes(is_terminal: bool, takes_escapes: fn() -> bool) -> bool {
    is_terminal && takes_escapes()
}

/// Whether Unicode can be displayed. The first of LC_ALL, LC_CTYPE and LANG that is set decides. Windows has no locale
/// variables, and its consoles always support Unicode.
fn supports_unicode(is_terminal: bool, variable: &dyn Fn(&str) -> Option<String>) -> bool {
    if !os::HAS_LOCALES {
        return is_terminal;
    }
    let set = |name: &str| variable(name).filter(|value| !value.is_empty());
    let locale = ["LC_ALL", "LC_CTYPE", "LANG"].into_iter().find_map(set).unwrap_or_default().to_lowercase();
    locale.contains("utf-8") || locale.contains("utf8")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escape_sequences_are_used_only_on_ansi_capable_terminal() {
        assert!(interprets_escapes(true, || true));
        assert!(!interprets_escapes(true, || false) && !interprets_escapes(false, || true));
    }

    #[test]
    fn unicode_support_follows_locale_except_on_windows() {
        let shows = |is_terminal: bool, locale: &str| {
            supports_unicode(is_terminal, &|name| (name == "LANG").then(|| locale.to_owned()))
        };
        let is_windows = cfg!(windows);
        assert_eq!((shows(true, ""), shows(true, "C")), (is_windows, is_windows));
        assert_eq!((shows(false, ""), shows(false, "C.UTF-8")), (false, !is_windows));
        assert!(shows(true, "C.UTF-8"));
    }
}
