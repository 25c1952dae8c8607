//! Renders an entry of the error catalogue, and the hint that leads to it.

use btn::catalogue::{self, ErrorCode, ErrorExplanation, LIST_MARKER};

use super::{
    line::{StyledLine, draw_all},
    style::{OutputStyle, TextColor},
    text,
};

/// Prose is wrapped at this width even on a wide terminal or in a pipe, because longer lines are hard to read.
const WIDTH_MAX: usize = 100;
const INDENT: usize = 2;

pub fn format_explanation(
    code: ErrorCode,
    explanation: &ErrorExplanation,
    pages: &[String],
    style: &OutputStyle,
) -> String {
    let width = style.width.min(WIDTH_MAX);
    let heading = |text: &str| StyledLine::new(0).with(TextColor::Bold, text);
    let title = text::wrap(&format!("{code}: {}", explanation.title), width);
    let mut lines: Vec<StyledLine> = title.iter().map(|line| heading(line)).collect();
    let pages = pages.join("\n");
    for (name, text) in [("Cause", &explanation.cause), ("Remedy", &explanation.remedy), ("In the manual", &pages)] {
        lines.extend([StyledLine::new(0), heading(name)]);
        let wrapped = text.lines().flat_map(|block| wrap_block(block, width.saturating_sub(INDENT)));
        lines.extend(wrapped.map(|line| StyledLine::new(INDENT).with(TextColor::Plain, line).unbroken()));
    }
    draw_all(&lines, style)
}

/// Wraps a paragraph, or a list item with a hanging indent.
pub fn wrap_block(block: &str, width: usize) -> Vec<String> {
    let Some(item) = block.strip_prefix(LIST_MARKER) else { return text::wrap(block, width) };
    let lines = text::wrap(item, width.saturating_sub(LIST_MARKER.len())).into_iter().enumerate();
    lines.map(|(number, line)| format!("{}{line}", if number == 0 { LIST_MARKER } else { "  " })).collect()
}

/// Returns a sentence that refers to `baton explain`, unless the code is unknown to this version.
pub fn format_hint(code: &str) -> Option<String> {
    catalogue::find(code.parse().ok()?)?;
    Some(format!("For more about this error, run \"baton explain {code}\"."))
}
