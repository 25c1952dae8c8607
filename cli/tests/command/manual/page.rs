//! Extracts the code spans under one heading of the manual.

use super::{contains_word, read, search_term};

/// The inline code and code blocks in one section of the user manual. They are searched for option names.
pub struct UserManualSection {
    /// The title and text of each subsection, starting with the section's introduction. `None` if this value was loaded
    /// from a command's `--help` output instead of from the manual.
    parts: Option<Vec<(String, String)>>,
}

impl UserManualSection {
    /// Loads a section. `page` is a Markdown file, a sample file, or `COMMAND --help`.
    pub fn load(page: &str, heading: &str) -> Self {
        if page.ends_with("--help") {
            return Self { parts: None };
        }
        let text = read(page);
        if heading.is_empty() {
            return Self { parts: Some(vec![(String::new(), text)]) };
        }
        let mut parts: Vec<(String, String)> = Vec::new();
        let mut rank = 0;
        for line in text.lines() {
            if let Some((marks, title)) = line.split_once(' ')
                && marks.starts_with('#')
            {
                if rank > 0 && marks.len() <= rank {
                    break;
                }
                if rank > 0 || title == heading {
                    rank = if rank > 0 { rank } else { marks.len() };
                    parts.push((title.to_owned(), String::new()));
                }
            } else if let Some((_, part)) = parts.last_mut() {
                part.push_str(line);
                part.push('\n');
            }
        }
        assert!(!parts.is_empty(), "{page} has no heading {heading:?}");
        parts.iter_mut().for_each(|(_, part)| *part = code(part));
        Self { parts: Some(parts) }
    }

    /// Returns whether this section of the manual mentions `option`. An action's parameter counts only in that action's
    /// subsection or in the section's introduction.
    pub fn mentions(&self, option: &str) -> bool {
        let Some(parts) = &self.parts else { return true };
        let (owner, _) = option.rsplit_once('.').unwrap_or_default();
        let has_own = parts.iter().any(|(title, _)| title == owner);
        let mut parts = parts.iter().enumerate();
        parts.any(|(number, (title, part))| {
            (!has_own || number == 0 || title == owner) && contains_word(part, search_term(option))
        })
    }
}

/// Extracts inline code and indented code blocks.
fn code(text: &str) -> String {
    let spans = text.split('`').skip(1).step_by(2);
    spans.chain(text.lines().filter(|line| line.starts_with("    "))).collect::<Vec<_>>().join("\n")
}
