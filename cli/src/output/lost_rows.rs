//! Renders the rows lost in a failover, as tables or as one CSV document.
//!
//! The files are parsed as CSV (RFC 4180) without further assumptions: the agent defines the columns.

use super::{
    style::{OutputStyle, TextColor},
    table, text,
};

/// The lost rows of one database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseLostRows {
    pub database: String,
    pub columns: Vec<String>,
    pub rows: Vec<Vec<String>>,
}

impl DatabaseLostRows {
    /// Parses a CSV file whose first record is the header.
    pub fn read(database: &str, csv: &str) -> Self {
        let mut records = records(csv).into_iter();
        let columns = records.next().unwrap_or_default();
        Self { database: database.to_owned(), columns, rows: records.collect() }
    }
}

/// Renders one table per database, with its row count.
pub fn tables(all: &[DatabaseLostRows], style: &OutputStyle) -> String {
    let mut output = String::new();
    for (n, lost) in all.iter().enumerate() {
        if n > 0 {
            output.push('\n');
        }
        let paint = if lost.rows.is_empty() { TextColor::Good } else { TextColor::Bad };
        let headline = format!("{}: {} lost", lost.database, text::count(lost.rows.len(), "row"));
        output.push_str(&style.paint(paint, &headline));
        output.push('\n');
        if lost.rows.is_empty() {
            continue;
        }
        let heading: Vec<(TextColor, String)> =
            lost.columns.iter().map(|name| (TextColor::Dim, text::one_line(name))).collect();
        let cell = |cell: &String| (TextColor::Plain, text::one_line(cell));
        let rows: Vec<Vec<(TextColor, String)>> = lost.rows.iter().map(|row| row.iter().map(cell).collect()).collect();
        output.push_str(&table::draw_rows(std::iter::once(&heading).chain(&rows), style));
    }
    output
}

/// Renders one CSV document, with the database name as the first column.
pub fn csv(all: &[DatabaseLostRows]) -> String {
    let mut document = String::new();
    let mut columns: Option<&[String]> = None;
    for lost in all {
        // Repeat the header only when the columns change.
        if columns != Some(&lost.columns) {
            document.push_str(&record(std::iter::once("database").chain(lost.columns.iter().map(String::as_str))));
            columns = Some(&lost.columns);
        }
        for row in &lost.rows {
            document.push_str(&record(std::iter::once(lost.database.as_str()).chain(row.iter().map(String::as_str))));
        }
    }
    document
}

fn record<'a>(fields: impl Iterator<Item = &'a str>) -> String {
    let quoted = |field: &str| match field.contains(['"', ',', '\n', '\r']) {
        true => format!("\"{}\"", field.replace('"', "\"\"")),
        false => field.to_owned(),
    };
    fields.map(quoted).collect::<Vec<_>>().join(",") + "\n"
}

fn records(csv: &str) -> Vec<Vec<String>> {
    let mut records = Vec::new();
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut quoted = false;
    let mut characters = csv.chars().peekable();
    while let Some(c) = characters.next() {
        match c {
            '"' if quoted && characters.peek() == Some(&'"') => {
                characters.next();
                field.push('"');
            }
            '"' if quoted => quoted = false,
            '"' if field.is_empty() => quoted = true,
            _ if quoted => field.push(c),
            ',' => fields.push(std::mem::take(&mut field)),
            '\r' if characters.peek() == Some(&'\n') => {}
            '\n' => {
                fields.push(std::mem::take(&mut field));
                records.push(std::mem::take(&mut fields));
            }
            _ => field.push(c),
        }
    }
    if !field.is_empty() || !fields.is_empty() {
        fields.push(field);
        records.push(fields);
    }
    records
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_round_trips_quotes_commas_and_newlines() {
        let text = "id,note\n1,\"a \"\"b\"\", c\"\n2,\"two\nlines\"\r\n3,";
        let lost = DatabaseLostRows::read("fdb", text);
        assert_eq!(lost.columns, ["id", "note"]);
        assert_eq!(lost.rows, [["1", "a \"b\", c"], ["2", "two\nlines"], ["3", ""]]);
        let other = DatabaseLostRows::read("edb", "id,note\n9,x\n");
        let document = "database,id,note\nfdb,1,\"a \"\"b\"\", c\"\nfdb,2,\"two\nlines\"\nfdb,3,\nedb,9,x\n";
        assert_eq!(csv(&[lost, other]), document);
    }

    /// Fuzzing found that control characters in CSV column names reached the terminal unescaped.
    #[test]
    fn control_characters_in_column_names_are_escaped() {
        let read = DatabaseLostRows::read("fdb", "id\u{7},\u{1b}[2J\n1,2\n");
        let style = OutputStyle { width: 80, color: false, unicode: true, zone: jiff::tz::TimeZone::UTC };
        let output = tables(&[read], &style);
        assert!(!output.contains(['\u{7}', '\u{1b}']), "{output:?}");
    }
}
