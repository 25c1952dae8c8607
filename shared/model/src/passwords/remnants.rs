//! Hides what is left of a password in a text that was shortened or reshaped.
//!
//! Agents shorten text without knowing which values are passwords, and stored text cannot be shortened again. A remnant
//! is recognized by a fixed anchor at either end of each line of the password. How much is hidden must not depend on
//! what follows the anchor: callers can have their own text masked, and could then guess one character at a time.

use std::{collections::BTreeSet, ops::Range};

use aho_corasick::{AhoCorasick, AhoCorasickKind};

use super::{HIDDEN, literals::CHARS_MIN};

/// The length of an anchor, without separators. A shorter one could be guessed.
const ANCHOR_CHARS: usize = 8;
/// The length of an anchor of plain words, so that `postgres123` does not hide every "postgres".
const PLAIN_ANCHOR_CHARS: usize = 16;
const SEPARATORS: &str = " -_./:";
const ELLIPSIS: char = '…';

#[derive(Debug, Clone)]
pub(super) struct RemnantMask {
    finder: AhoCorasick,
    /// One for each pattern of `finder`.
    anchors: Vec<Anchor>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Anchor {
    text: String,
    before: Extent,
    after: Extent,
}

/// The size of the rest of a line, on one side of its anchor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Extent {
    chars: usize,
    spaces: usize,
}

impl Extent {
    fn of(text: &str) -> Self {
        Self { chars: text.chars().count(), spaces: text.matches(char::is_whitespace).count() }
    }

    /// Returns how many bytes of `text` may belong to the password.
    fn measure(self, text: impl Iterator<Item = char>) -> usize {
        let mut spaces = 0;
        let is_covered = |c: &char| {
            spaces += usize::from(c.is_whitespace());
            spaces <= self.spaces && *c != ELLIPSIS
        };
        text.take(self.chars).take_while(is_covered).map(char::len_utf8).sum()
    }
}

impl RemnantMask {
    pub fn new(passwords: &BTreeSet<String>) -> Self {
        let lines = passwords.iter().flat_map(|password| password.lines()).map(str::trim);
        let anchors: BTreeSet<Anchor> =
            lines.filter(|line| line.chars().count() >= CHARS_MIN).flat_map(anchors_of).collect();

        let finder = AhoCorasick::builder()
            .kind(Some(AhoCorasickKind::ContiguousNFA))
            .build(anchors.iter().map(|anchor| &anchor.text))
            .expect("the limits on files and inputs keep the automaton small");
        Self { finder, anchors: anchors.into_iter().collect() }
    }

    pub fn mask_text(&self, text: &mut String) {
        let mut remnants: Vec<Range<usize>> = self.find_anchored(text).chain(find_cut_words(text)).collect();
        if remnants.is_empty() {
            return;
        }
        remnants.sort_by_key(|remnant| remnant.start);

        let mut masked = String::new();
        let mut copied = 0;
        for remnant in remnants {
            if remnant.start >= copied {
                masked.push_str(&text[copied..remnant.start]);
                masked.push_str(HIDDEN);
            }
            copied = copied.max(remnant.end);
        }
        *text = masked + &text[copied..];
    }

    fn find_anchored(&self, text: &str) -> impl Iterator<Item = Range<usize>> {
        self.finder.find_overlapping_iter(text).map(move |found| {
            let anchor = &self.anchors[found.pattern().as_usize()];
            let before = anchor.before.measure(text[..found.start()].chars().rev());
            let after = anchor.after.measure(text[found.end()..].chars());
            found.start() - before..found.end() + after
        })
    }
}

/// Finds the ends of words that were cut off, because a password may have begun there and lost part of its anchor. A
/// placeholder, as in `--reason …` or `why=…`, follows no letter or digit.
fn find_cut_words(text: &str) -> impl Iterator<Item = Range<usize>> {
    let kept = text.match_indices(ELLIPSIS).map(move |(at, _)| &text[..at]);
    kept.filter(|kept| kept.ends_with(char::is_alphanumeric)).map(|kept| {
        let word = Extent { chars: PLAIN_ANCHOR_CHARS, spaces: 0 };
        kept.len() - word.measure(kept.chars().rev())..kept.len()
    })
}

fn anchors_of(line: &str) -> [Anchor; 2] {
    let first = 0..measure_anchor(line.chars());
    let last = line.len() - measure_anchor(line.chars().rev())..line.len();
    [first, last].map(|range| Anchor {
        before: Extent::of(&line[..range.start]),
        after: Extent::of(&line[range.end..]),
        text: line[range].to_owned(),
    })
}

/// Returns the length in bytes of the anchor with which `line` starts. A short line is its own anchor.
fn measure_anchor(line: impl Iterator<Item = char>) -> usize {
    let mut bytes = 0;
    let mut counted = 0;
    let mut needed = PLAIN_ANCHOR_CHARS;
    for c in line {
        bytes += c.len_utf8();
        if SEPARATORS.contains(c) {
            continue;
        }

        counted += 1;
        let is_plain = c.is_lowercase() || (counted == 1 && c.is_alphabetic());
        if !is_plain {
            needed = ANCHOR_CHARS;
        }
        if counted >= needed {
            break;
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use crate::passwords::PasswordMask;

    const TOKEN: &str = "q7Zr2mXw9KpL4vBn8TcY6hJd3GsF5aEu1NiO0xRb";

    fn masked(password: &str, text: &str) -> String {
        let mut text = text.to_owned();
        PasswordMask::new([password].into_iter()).mask_text(&mut text);
        text
    }

    #[test]
    fn password_is_hidden_on_both_sides_of_a_cut() {
        for cut in 8..=TOKEN.len() - 8 {
            let (head, tail) = TOKEN.split_at(cut);
            assert_eq!(masked(TOKEN, &format!("run {head} … {tail} failed")), "run [hidden] … [hidden] failed");
            assert_eq!(masked(TOKEN, &format!("{tail} and {head}")), "[hidden] and [hidden]");
        }
        assert_eq!(masked(TOKEN, "printed q7Z…"), "printed [hidden]…");
        assert_eq!(masked("grüne Äpfel und süße Birnen", "say grüne Äpfel und sü"), "say [hidden]");
    }

    #[test]
    fn password_is_hidden_after_its_lines_are_reshaped() {
        let key = "MIIEvQIBADANBg\n  kqhkiG9w0BAQEF";
        for text in ["MIIEvQIBADANBg kqhkiG9w0BAQEF", r"MIIEvQIBADANBg\n  kqhkiG9w0BAQEF", "kqhkiG9w0BAQEF"] {
            assert_eq!(masked(key, text), "[hidden]");
        }
    }

    #[test]
    fn mask_does_not_confirm_the_next_guessed_character() {
        for known in 8..TOKEN.len() - 1 {
            let wrong = format!("{}# …", &TOKEN[..known]);
            let right = format!("{} …", &TOKEN[..=known]);
            assert_eq!(masked(TOKEN, &wrong), masked(TOKEN, &right));
        }
    }

    #[test]
    fn common_words_and_placeholders_stay_visible() {
        let text = "postgres has no replication password: run with --reason … -i why=…";
        for password in ["postgres123", "replication_pw", "my_password"] {
            assert_eq!(masked(password, text), text);
        }
    }
}
