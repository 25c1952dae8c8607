//! A line of text that the terminal and the web console both show. They add only layout and escaping.

/// The semantic color of a piece of text. Color only reinforces what a word or glyph already says.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum TextColor {
    #[default]
    Plain,
    Bold,
    Dim,
    Good,
    Bad,
    /// Needs attention: waiting or unknown.
    Warn,
    Active,
}

/// The status symbol shown before a step or task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StatusGlyph {
    Pending,
    Running,
    Waiting,
    Done,
    Skipped,
    Failed,
    Unknown,
    /// A planned change.
    Change,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct TextLine {
    pub color: TextColor,
    pub glyph: Option<StatusGlyph>,
    /// The hosts whose result this is.
    pub hosts: Vec<String>,
    pub text: String,
    /// The lines of a diff or script, shown verbatim below `text`.
    pub block: Vec<(TextColor, String)>,
}

impl TextLine {
    pub fn new(color: TextColor, text: impl Into<String>) -> Self {
        Self { color, text: text.into(), ..Self::default() }
    }

    pub fn marked(glyph: StatusGlyph, color: TextColor, text: impl Into<String>) -> Self {
        Self { glyph: Some(glyph), ..Self::new(color, text) }
    }
}
