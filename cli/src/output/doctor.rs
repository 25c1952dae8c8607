//! Renders the report of `baton doctor`.

use super::{
    line::{StyledLine, draw_all, paragraph},
    style::{OutputStyle, StatusGlyph, TextColor},
    text,
};
use crate::doctor::DoctorReport;

pub fn render(report: &DoctorReport, style: &OutputStyle) -> String {
    let mut lines = Vec::new();
    for check in &report.checks {
        let (color, glyph) =
            style.glyph(if check.misses.is_empty() { StatusGlyph::Done } else { StatusGlyph::Failed }, 0);
        lines.push(StyledLine::new(0).with(color, format!("{glyph} ")).with(TextColor::Bold, check.name));
        for miss in &check.misses {
            lines.extend(paragraph(&text::one_line(&miss.problem), 2, TextColor::Plain, style));
            lines.extend(paragraph(&text::one_line(&miss.remedy), 4, TextColor::Active, style));
        }
    }

    lines.extend([StyledLine::new(0), StyledLine::new(0).with(TextColor::Plain, "Check these yourself:")]);
    for item in &report.not_checked {
        lines.extend(StyledLine::new(0).with(TextColor::Plain, format!("- {item}")).wrap(2, style));
    }
    draw_all(&lines, style)
}
