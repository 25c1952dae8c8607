//! The texts in a policy's `commands`: literal, except for holes in `{{…}}`. Globs would not do, because scripts and
//! SQL are full of their special characters, and because a `*` also matches an option or another directory.

use regex::Regex;

/// The hole for a name, number, address, time or relative path. It is neither an option nor a piece of a script, and
/// stays below the directory before it.
pub const WORD: &str = "word";
/// The hole for the value of a long option: any text but a path that is absolute or leads upward.
pub const VALUE: &str = "value";
/// The hole that ends an argument which may occur any number of times.
pub const REPEAT: &str = "...";

/// Formats a hole, which has one of the names above or a regular expression.
pub fn hole(content: &str) -> String {
    // The first "}}" closes the hole.
    let content = content.replace("}}", "}()}");
    let padding = if content.ends_with('}') { "()" } else { "" };
    ["{{", &content, padding, "}}"].concat()
}

/// Returns the regular expression of a hole.
pub fn hole_regex(content: &str) -> &str {
    match content {
        WORD => "(?-u:\\w([\\w+,:=@-]|[./]\\w)*)",
        VALUE => "([^./]([^.]|[.][^.])*[.]?)?",
        regex => regex,
    }
}

/// Returns a regular expression that matches only `text`.
pub fn escape_in_hole(text: &str) -> String {
    // A hyphen is special only in a character class.
    Vec::from_iter(text.split('-').map(regex::escape)).join("-")
}

/// Returns a pattern that matches only `text`, and that a hole may follow.
pub fn escape(text: &str) -> String {
    if text.contains("{{") || text.ends_with('{') { text.replace('{', &hole("[{]")) } else { text.to_owned() }
}

#[derive(Debug, Clone)]
pub(super) struct TextPattern {
    source: String,
    /// `None` if the text has no holes.
    regex: Option<Regex>,
}

impl TextPattern {
    pub(super) fn parse(source: &str) -> Result<Self, String> {
        let compile = |regex: &str| {
            Regex::new(regex).map_err(|error| {
                let reason = error.to_string();
                format!("{source:?} has an invalid regular expression ({})", reason.lines().last().unwrap_or_default())
            })
        };

        let (mut regex, mut rest) = (String::new(), source);
        while let Some((literal, opened)) = rest.split_once("{{") {
            let Some((content, after)) = opened.split_once("}}") else {
                return Err(format!("{source:?} lacks a closing }}}}; write a literal {{ as {}", hole("[{]")));
            };
            if content == REPEAT {
                return Err(format!("in {source:?}, {} must end an argument", hole(REPEAT)));
            }
            // An unbalanced parenthesis would otherwise detach the hole from the text around it.
            compile(hole_regex(content))?;
            regex.push_str(&format!("{}(?:{})", regex::escape(literal), hole_regex(content)));
            rest = after;
        }

        let whole = (!regex.is_empty()).then(|| compile(&format!("^{regex}{}$", regex::escape(rest))));
        Ok(Self { source: source.to_owned(), regex: whole.transpose()? })
    }

    pub(super) fn matches(&self, text: &str) -> bool {
        self.regex.as_ref().map_or_else(|| self.source == text, |regex| regex.is_match(text))
    }

    /// Whether this pattern certainly matches every text that the pattern `other` does.
    pub(super) fn covers(&self, other: &str) -> bool {
        self.source == other || (!other.contains("{{") && self.matches(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_match_values_but_no_options_scripts_or_other_directories() {
        for (pattern, allowed, refused) in [
            (
                "{{word}}",
                &["db-1.example.org", "0/16B3748", "fe80::1", "2027-01-05T10:00:00.5Z"][..],
                &["", "-o", "/etc/passwd", "a/../b", "a b", "a;b", "$(id)", "a\n"][..],
            ),
            ("/srv/{{word}}.sql", &["/srv/a.sql"], &["/srv/../a.sql", "/srv/a_sql", "x/srv/a.sql"]),
            ("--table={{value}}", &["--table=", "--table=s.\"a b\""], &["--table=/etc", "--table=a/../b"]),
            ("-{{a|b}}", &["-a", "-b"], &["b", "-ab"]),
            ("COUNT(*)", &["COUNT(*)"], &["COUNT(x)"]),
        ] {
            let parsed = TextPattern::parse(pattern).expect("a pattern");
            allowed.iter().for_each(|text| assert!(parsed.matches(text), "{pattern} refuses {text:?}"));
            refused.iter().for_each(|text| assert!(!parsed.matches(text), "{pattern} allows {text:?}"));
        }
    }

    #[test]
    fn braces_next_to_holes_stay_literal() {
        for text in ["{{.State}}", "{", "{{{", "}}"] {
            let pattern = TextPattern::parse(&[escape(text), hole("a{2}"), escape("}")].concat()).expect("a pattern");
            assert!(pattern.matches(&format!("{text}aa}}")) && !pattern.matches("aa"), "{text}");
        }
    }

    #[test]
    fn malformed_holes_are_refused() {
        for text in ["{{word", "{{*}}", "x{{a)|(b}}", "a{{...}}b"] {
            assert!(TextPattern::parse(text).is_err(), "{text}");
        }
    }
}
