//! A text table whose columns fit their widest cell. Nothing is truncated: cells wrap on a narrow screen, and piped
//! output has one line per row.

use super::{
    style::{OutputStyle, TextColor},
    text,
};

#[derive(Debug)]
pub struct TextTable {
    heading: Vec<&'static str>,
    rows: Vec<Vec<(TextColor, String)>>,
}

impl TextTable {
    pub fn new(heading: &[&'static str]) -> Self {
        Self { heading: heading.to_vec(), rows: Vec::new() }
    }

    /// Adds a row, which must have one cell per column.
    pub fn row<const N: usize>(&mut self, cells: [(TextColor, String); N]) {
        assert_eq!(N, self.heading.len(), "a row has a cell for each column");
        self.rows.push(cells.into_iter().map(|(paint, cell)| (paint, text::one_line(&cell))).collect());
    }

    pub fn draw(&self, style: &OutputStyle) -> String {
        let heading: Vec<(TextColor, String)> =
            self.heading.iter().map(|name| (TextColor::Dim, (*name).to_owned())).collect();
        draw_rows(std::iter::once(&heading).chain(&self.rows), style)
    }
}

/// Renders rows as aligned columns. All rows have the same number of cells, and the first is the header. On a narrow
/// screen the widest columns wrap.
pub fn draw_rows<'a>(rows: impl Iterator<Item = &'a Vec<(TextColor, String)>> + Clone, style: &OutputStyle) -> String {
    let widths = widths(rows.clone(), style.width);
    let mut output = String::new();
    for row in rows {
        let fold = |((paint, cell), width): (&(TextColor, String), &usize)| (*paint, text::hard_wrap(cell, *width));
        let cells: Vec<(TextColor, Vec<String>)> = row.iter().zip(&widths).map(fold).collect();
        let height = cells.iter().map(|(_, lines)| lines.len()).max().unwrap_or(1);
        for n in 0..height {
            let mut line = String::new();
            for (column, (paint, lines)) in cells.iter().enumerate() {
                let part = lines.get(n).map_or("", String::as_str);
                line.push_str(&style.paint(*paint, part));
                if column + 1 < cells.len() {
                    line.push_str(&" ".repeat(widths[column] - text::width(part) + 2));
                }
            }
            output.push_str(line.trim_end());
            output.push('\n');
        }
    }
    output
}

/// Returns each column's width: that of its widest cell, reduced as needed to fit the screen.
fn widths<'a>(rows: impl Iterator<Item = &'a Vec<(TextColor, String)>> + Clone, screen: usize) -> Vec<usize> {
    let columns = rows.clone().map(Vec::len).max().unwrap_or(0);
    let widest = |measure: &dyn Fn(&str) -> usize| -> Vec<usize> {
        let of_column = |n: usize| rows.clone().filter_map(move |row| row.get(n)).map(|(_, cell)| measure(cell)).max();
        (0..columns).map(|n| of_column(n).unwrap_or(0)).collect()
    };
    let natural = widest(&text::width);
    let available = screen.saturating_sub(2 * columns.saturating_sub(1));
    if natural.iter().sum::<usize>() <= available {
        return natural;
    }
    let words = widest(&|cell: &str| cell.split_whitespace().map(text::width).max().unwrap_or(0));
    let mut heading: Vec<usize> =
        rows.clone().next().into_iter().flatten().map(|(_, cell)| text::width(cell).max(1)).collect();
    heading.resize(columns, 1);
    // Avoid breaking words if possible, and never break headers.
    shrink_to_fit(&natural, &words, available)
        .or_else(|| shrink_to_fit(&natural, &heading, available))
        .unwrap_or(heading)
}

/// Shrinks the widest columns to an equal width so that the table fits, but never below their `minimum` widths. Returns
/// `None` if the table still does not fit.
fn shrink_to_fit(natural: &[usize], minimum: &[usize], available: usize) -> Option<Vec<usize>> {
    let capped = |cap: usize| -> Vec<usize> {
        natural.iter().zip(minimum).map(|(width, minimum)| (*width).min(cap.max(*minimum))).collect()
    };
    (0..=available).rev().map(capped).find(|widths| widths.iter().sum::<usize>() <= available)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_wraps_to_screen_width_but_not_when_piped() {
        let mut table = TextTable::new(&["HOST", "WHAT"]);
        let cells = ["db1", "stopped the daemon: it ran where the role is not"];
        table.row(cells.map(|cell| (TextColor::Plain, cell.to_owned())));
        let output =
            |width| table.draw(&OutputStyle { width, color: false, unicode: true, zone: jiff::tz::TimeZone::UTC });
        let whole = "HOST  WHAT\ndb1   stopped the daemon: it ran where the role is not\n";
        assert_eq!((output(54), output(OutputStyle::UNLIMITED_WIDTH)), (whole.to_owned(), whole.to_owned()));
        let broken = "HOST  WHAT\ndb1   stopped the daemon: it\n      ran where the role is\n      not\n";
        assert_eq!(output(28), broken);
        // A word longer than the column is split, so that the terminal does not wrap it.
        assert!(
            output(11).starts_with("HOST  WHAT\ndb1   stopp\n      ed\n      the\n      daemo\n"),
            "{}",
            output(11)
        );
    }
}
