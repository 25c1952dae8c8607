//! Validates the Prometheus text format 0.0.4. Shared by all tests of Baton's metrics.

use std::collections::{BTreeMap, BTreeSet};

/// Parses all series and their values. Panics if the text violates the format.
pub fn series(page: &str) -> BTreeMap<&str, f64> {
    assert!(page.ends_with('\n') && !page.contains('\r') && !page.contains("\n\n"), "ends of lines: {page:?}");
    let (mut found, mut known) = (BTreeMap::new(), BTreeSet::new());
    let mut lines = page.lines().peekable();
    while let Some(line) = lines.next() {
        let help = line.strip_prefix("# HELP ").unwrap_or_else(|| panic!("expected a HELP line: {line}"));
        let (name, help) = help.split_once(' ').expect("the HELP line has a description");
        assert!(is_name(name) && known.insert(name), "metric name {name} is invalid or duplicated");
        assert!(help.ends_with('.') && !help.contains('\\'), "{name}: {help}");
        let kind = lines.next().and_then(|line| line.strip_prefix("# TYPE ")?.strip_prefix(name)).expect(name).trim();
        assert!(["gauge", "counter", "histogram"].contains(&kind), "{name} is a {kind}");
        assert_eq!(name.ends_with("_total"), kind == "counter", "{name} is a {kind}");
        let mut numbers = Vec::new();
        while let Some(line) = lines.next_if(|line| !line.starts_with('#')) {
            let (series, number) = line.rsplit_once(' ').expect("the series is followed by a value");
            let number: f64 = number.parse().unwrap_or_else(|_| panic!("{line}"));
            let (base, labels) = series.split_once('{').map_or((series, None), |(base, labels)| (base, Some(labels)));
            let part = base.strip_prefix(name).expect("the series name starts with the metric name");
            assert_eq!(!part.is_empty(), kind == "histogram", "{line}");
            if let Some(labels) = labels {
                check_labels(labels, line);
            }
            assert!(found.insert(series, number).is_none(), "duplicate series {series}");
            numbers.push((part, number));
        }
        assert!(!numbers.is_empty(), "{name} has no series");
        if kind == "histogram" {
            let [buckets @ .., (_, all), ("_sum", _), ("_count", count)] = numbers.as_slice() else {
                panic!("{name} is not a valid histogram: {numbers:?}")
            };
            assert!(buckets.is_sorted_by(|a, b| a.0 == b.0 && a.1 <= b.1) && all == count, "{name}: {numbers:?}");
        }
    }
    found
}

fn is_name(text: &str) -> bool {
    let is_part = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    text.starts_with(|c: char| c.is_ascii_lowercase()) && text.chars().all(is_part)
}

/// Validates the label list of a metric line, starting after the opening brace, such as `a="x",b="y\"z"}`.
fn check_labels(labels: &str, line: &str) {
    let mut rest = labels;
    loop {
        let (label, value) = rest.split_once("=\"").unwrap_or_else(|| panic!("{line}"));
        assert!(is_name(label), "{label} in {line}");
        let mut characters = value.char_indices();
        let end = loop {
            match characters.next() {
                Some((at, '"')) => break at,
                Some((_, '\\')) => {
                    let escaped = characters.next().map(|(_, escaped)| escaped);
                    assert!(matches!(escaped, Some('\\' | '"' | 'n')), "{line}");
                }
                Some(_) => {}
                None => panic!("unterminated value of label {label} in {line}"),
            }
        };
        match &value[end + 1..] {
            "}" => return,
            more => rest = more.strip_prefix(',').unwrap_or_else(|| panic!("{line}")),
        }
    }
}
