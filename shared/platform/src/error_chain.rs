//! Formats an error and its source chain on one line.

use std::error::Error;

/// Iterates over the sources of an error, root cause last. The error itself is not included.
pub fn sources(error: &dyn Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(error.source(), |&cause| cause.source())
}

/// Joins an error and its sources, skipping any source whose message is already included.
pub fn format_error_chain(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    for cause in sources(error) {
        let message = cause.to_string();
        if !text.contains(&message) {
            text.push_str(": ");
            text.push_str(&message);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::{ConfigError, ConfigSource};

    #[derive(Debug, thiserror::Error)]
    #[error("start")]
    struct StartupError(#[source] ConfigError);

    #[test]
    fn error_chain_does_not_repeat_source_message() {
        let read = ConfigSource::read(Path::new("/nowhere/baton.toml")).expect_err("the file does not exist");
        let message = read.to_string();
        assert_eq!(format_error_chain(&read), message);
        assert_eq!(format_error_chain(&StartupError(read)), format!("start: {message}"));
    }
}
