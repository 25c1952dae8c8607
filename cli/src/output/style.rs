//! Output style: width, color, character set and time zone.

pub use baton_status::view::{StatusGlyph, TextColor};
use jiff::tz::TimeZone;

/// Terminal output settings, passed to every renderer.
#[derive(Debug, Clone)]
pub struct OutputStyle {
    /// The width in columns, or [`OutputStyle::UNLIMITED_WIDTH`] for no limit.
    pub width: usize,
    pub color: bool,
    /// If false, output is plain ASCII.
    pub unicode: bool,
    /// The user's time zone.
    pub zone: TimeZone,
}

impl OutputStyle {
    /// No width limit, for files and pipes: lines are never wrapped or truncated.
    pub const UNLIMITED_WIDTH: usize = usize::MAX;

    pub fn paint(&self, paint: TextColor, text: &str) -> String {
        let code = match paint {
            TextColor::Plain => return text.to_owned(),
            TextColor::Bold => "1",
            TextColor::Dim => "2",
            TextColor::Good => "32",
            TextColor::Bad => "1;31",
            TextColor::Warn => "1;33",
            TextColor::Active => "36",
        };
        if self.color && !text.is_empty() { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() }
    }

    /// Returns a glyph's color and character. `tick` selects the spinner frame; pass 0 for static output.
    pub fn glyph(&self, sign: StatusGlyph, tick: u64) -> (TextColor, char) {
        const SPINNER: [char; 10] = ['⠋', '⠙', '⠹', '⠸', '⠼', '⠴', '⠦', '⠧', '⠇', '⠏'];
        const SPINNER_ASCII: [char; 4] = ['|', '/', '-', '\\'];
        let spinner_frame = |frames: &[char]| frames[(tick % frames.len() as u64) as usize];
        let (paint, unicode, ascii) = match sign {
            StatusGlyph::Pending => (TextColor::Dim, '·', '.'),
            StatusGlyph::Running => (TextColor::Active, spinner_frame(&SPINNER), spinner_frame(&SPINNER_ASCII)),
            StatusGlyph::Waiting => (TextColor::Warn, '◆', '!'),
            StatusGlyph::Done => (TextColor::Good, '✔', '+'),
            StatusGlyph::Skipped => (TextColor::Dim, '↷', '-'),
            StatusGlyph::Failed => (TextColor::Bad, '✘', 'x'),
            StatusGlyph::Unknown => (TextColor::Warn, '?', '?'),
            StatusGlyph::Change => (TextColor::Active, '±', '~'),
        };
        (paint, if self.unicode { unicode } else { ascii })
    }

    pub fn arrow(&self) -> &'static str {
        if self.unicode { "→" } else { "->" }
    }

    pub fn ellipsis(&self) -> &'static str {
        if self.unicode { "…" } else { "..." }
    }

    /// The separator between parts of a line.
    pub fn dot(&self) -> &'static str {
        if self.unicode { " · " } else { ", " }
    }
}
