//! One line of terminal output: styled segments on the left and an optional right-aligned segment. The line is never
//! wider than the terminal.
//!
//! The live view of `baton watch` counts lines in order to redraw itself, so a line wrapped by the terminal would leave
//! artifacts. A long line is therefore truncated, or [wrapped](StyledLine::wrap) if all of it must be readable.

use baton_status::view::TextLine;

use super::{
    style::{OutputStyle, TextColor},
    text,
};

/// The right margin when the output has no width limit.
const DEFAULT_RIGHT_MARGIN: usize = 100;

#[derive(Debug, Clone, Default)]
pub struct StyledLine {
    pieces: Vec<(TextColor, String)>,
    right: Option<(TextColor, String)>,
    unbreakable: bool,
}

impl StyledLine {
    pub fn new(indent: usize) -> Self {
        Self { pieces: vec![(TextColor::Plain, " ".repeat(indent))], right: None, unbreakable: false }
    }

    /// Appends a segment. Newlines and tabs become spaces.
    #[must_use]
    pub fn with(mut self, paint: TextColor, text: impl AsRef<str>) -> Self {
        self.pieces.push((paint, text::printable(text.as_ref()).replace(['\n', '\t'], " ")));
        self
    }

    #[must_use]
    pub fn right(mut self, paint: TextColor, text: impl Into<String>) -> Self {
        self.right = Some((paint, text.into()));
        self
    }

    /// Marks the line as never truncated or wrapped, so that a suggested command can be copied intact. Do not use this
    /// in the live view, because the terminal itself may wrap the line.
    #[must_use]
    pub fn unbroken(self) -> Self {
        Self { unbreakable: true, ..self }
    }

    /// Wraps the line, at spaces where possible. Continuation lines start at column `hang`; the right-aligned segment
    /// stays on the first line.
    pub fn wrap(self, hang: usize, style: &OutputStyle) -> Vec<StyledLine> {
        if self.width() + self.right_width() <= style.width {
            return vec![self];
        }
        let hang = hang.min(style.width / 2);
        let mut available = style.width.saturating_sub(self.right_width()).max(1);
        let painted = self.pieces.iter().flat_map(|(paint, text)| text.chars().map(move |c| (*paint, c)));
        let painted: Vec<(TextColor, char)> = painted.collect();
        let (mut rest, mut lines, mut right) = (painted.as_slice(), Vec::new(), self.right);
        while !rest.is_empty() {
            let (now, later) = rest.split_at(end_of_line(rest, available));
            let indent = if lines.is_empty() { 0 } else { hang };
            lines.push(StyledLine { right: right.take(), ..StyledLine::painted(indent, now) });
            let blanks = later.iter().take_while(|(_, c)| *c == ' ').count();
            (rest, available) = (&later[blanks..], (style.width - hang).max(1));
        }
        lines
    }

    fn painted(indent: usize, characters: &[(TextColor, char)]) -> Self {
        let mut line = Self::new(indent);
        for (paint, c) in characters {
            match line.pieces.last_mut() {
                Some((last, text)) if *last == *paint => text.push(*c),
                _ => line.pieces.push((*paint, c.to_string())),
            }
        }
        line
    }

    fn width(&self) -> usize {
        self.pieces.iter().map(|(_, text)| text::width(text)).sum()
    }

    fn right_width(&self) -> usize {
        self.right.as_ref().map_or(0, |(_, text)| text::width(text) + 2)
    }

    /// Renders the line without a trailing newline.
    pub fn draw(&self, style: &OutputStyle) -> String {
        let right_width = self.right_width();
        let available = match style.width {
            OutputStyle::UNLIMITED_WIDTH => self.width().max(DEFAULT_RIGHT_MARGIN.saturating_sub(right_width)),
            _ if self.unbreakable => self.width(),
            width => width.saturating_sub(right_width),
        };
        let mut used = 0;
        let mut output = String::new();
        for (paint, piece) in &self.pieces {
            let left = available - used;
            let fits = text::width(piece) <= left;
            let piece = if fits { piece.clone() } else { text::truncate(piece, left, style.ellipsis()) };
            used += text::width(&piece);
            output.push_str(&style.paint(*paint, &piece));
            if !fits {
                break;
            }
        }
        if let Some((paint, right)) = &self.right {
            output.push_str(&" ".repeat(available.saturating_sub(used) + 2));
            output.push_str(&style.paint(*paint, right));
        }
        if style.color { output } else { output.trim_end().to_owned() }
    }
}

/// Returns how many characters fit in `width`: up to the last word boundary, or as many as fit if there is none.
fn end_of_line(characters: &[(TextColor, char)], width: usize) -> usize {
    if characters.len() <= width {
        return characters.len();
    }
    let is_blank = |at: &usize| characters[*at].1 == ' ';
    let word = (0..width).find(|at| !is_blank(at)).unwrap_or(width);
    let blank = (word..=width).rev().find(is_blank).unwrap_or(width);
    // Exclude trailing spaces.
    blank - characters[..blank].iter().rev().take_while(|(_, c)| *c == ' ').count()
}

/// Renders the lines, each followed by a newline.
pub fn draw_all(lines: &[StyledLine], style: &OutputStyle) -> String {
    lines.iter().map(|line| line.draw(style) + "\n").collect()
}

/// Wraps text at spaces. Unlike [`StyledLine::wrap`], it keeps newlines.
pub fn paragraph(message: &str, indent: usize, paint: TextColor, style: &OutputStyle) -> Vec<StyledLine> {
    let wrapped = text::wrap(&text::printable(message), style.width.saturating_sub(indent));
    wrapped.into_iter().map(|line| StyledLine::new(indent).with(paint, line)).collect()
}

/// Lays out one line of a diff, a script or a program's output.
pub fn verbatim(line: &str, indent: usize, paint: TextColor, style: &OutputStyle) -> Vec<StyledLine> {
    StyledLine::new(indent).with(TextColor::Dim, "| ").with(paint, line).wrap(indent + 4, style)
}

pub fn lay_out(given: &[TextLine], indent: usize, style: &OutputStyle) -> Vec<StyledLine> {
    let mut lines = Vec::new();
    for TextLine { color, glyph, hosts, text, block } in given {
        lines.extend(match glyph.map(|glyph| style.glyph(glyph, 0)) {
            None => paragraph(text, indent, *color, style),
            Some((paint, glyph)) => {
                let hosts = if hosts.is_empty() { " ".to_owned() } else { format!(" {}  ", hosts.join(", ")) };
                let line = StyledLine::new(indent).with(paint, glyph.to_string()).with(TextColor::Plain, hosts);
                line.with(*color, text).wrap(indent + 4, style)
            }
        });
        lines.extend(block.iter().flat_map(|(paint, line)| verbatim(line, indent + 2, *paint, style)));
    }
    lines
}
