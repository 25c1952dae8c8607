//! Detects invisible and lookalike characters, typically pasted from web pages, email or word processors.

/// Describes an invisible or lookalike character. Returns `None` for any other character.
pub fn name_of(c: char) -> Option<&'static str> {
    match c {
        '\u{a0}' | '\u{202f}' => Some("a no-break space"),
        '\u{2000}'..='\u{200a}' | '\u{205f}' | '\u{3000}' => Some("a non-ASCII space"),
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}' => {
            Some("an invisible character")
        }
        _ => is_quote(c).then_some("a typographic quote"),
    }
}

fn is_quote(c: char) -> bool {
    matches!(c, '“' | '”' | '„' | '‟' | '‘' | '’' | '‚' | '‛' | '«' | '»')
}

/// Returns a character that was probably pasted by accident at either end of a value. This is an invisible character, a
/// non-ASCII space, or a typographic quote if such quotes enclose the whole value.
pub fn find_stray_character(value: &str) -> Option<char> {
    let (first, last) = (value.chars().next()?, value.chars().next_back()?);
    let is_quoted = is_quote(first) && is_quote(last) && value.len() > first.len_utf8();
    let is_blank = |c: &char| !is_quote(*c) && name_of(*c).is_some();
    [first, last].into_iter().find(is_blank).or_else(|| is_quoted.then_some(first))
}

/// Searches an error message for an invisible or lookalike character, and returns a hint on how to fix it. The values
/// in the message must be formatted with `{:?}`.
pub fn hint_for_message(message: &str) -> Option<String> {
    let escaped = message.split("\\u{").skip(1).filter_map(|rest| {
        let (digits, _) = rest.split_once('}')?;
        char::from_u32(u32::from_str_radix(digits, 16).ok()?)
    });
    let first = message.split('"').skip(1).filter_map(|value| value.chars().next()).filter(|c| is_quote(*c));
    escaped.chain(first).find_map(remedy)
}

/// Describes a lookalike character and its replacement. Returns `None` for any other character.
pub fn remedy(c: char) -> Option<String> {
    let instead = if is_quote(c) { "write \" or '" } else { "remove it or replace it with a normal space" };
    name_of(c).map(|name| format!("{} is {name}: {instead}", c.escape_debug()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stray_characters_around_value_are_detected() {
        for (value, found) in [
            ("8080\u{a0}", Some('\u{a0}')),
            ("\u{a0}edb", Some('\u{a0}')),
            ("\u{200b}a", Some('\u{200b}')),
            ("“127.0.0.1”", Some('“')),
            ("„a“", Some('„')),
            ("\u{a0}", Some('\u{a0}')),
            ("a\u{a0}b", None),
            ("l’heure d’été", None),
            ("“Good”, he said", None),
            ("’", None),
            ("größe", None),
            ("", None),
        ] {
            assert_eq!(find_stray_character(value), found, "{value:?}");
        }
    }

    #[test]
    fn error_hint_names_character_that_looks_like_ascii() {
        let hint = |value: &str| hint_for_message(&format!("unknown key {value:?} in \"hosts\"")).unwrap_or_default();
        assert_eq!(hint("port\u{a0}"), r"\u{a0} is a no-break space: remove it or replace it with a normal space");
        assert_eq!(hint("“a”"), "“ is a typographic quote: write \" or '");
        for plain in ["port", "it’s", "\u{7}", "größe"] {
            assert_eq!(hint(plain), "", "{plain}");
        }
    }
}
