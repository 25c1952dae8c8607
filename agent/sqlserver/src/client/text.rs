//! Quotes names and text for statements that take no parameters (DDL, KILL, RESTORE). This is the only place where a
//! value becomes part of a statement.

/// Quotes an identifier as `[name]`, doubling any closing brackets in it.
pub fn name(text: &str) -> String {
    format!("[{}]", text.replace(']', "]]"))
}

/// Quotes a string as `N'text'`, doubling any single quotes in it.
pub fn literal(text: &str) -> String {
    format!("N'{}'", text.replace('\'', "''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoting_escapes_brackets_and_single_quotes() {
        assert_eq!(name("a]; DROP DATABASE [b"), "[a]]; DROP DATABASE [b]");
        assert_eq!(literal("it's'; --"), "N'it''s''; --'");
    }
}
