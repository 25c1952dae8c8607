//! Parses `option-coverage.txt`, whose header describes the format.

/// The entries of `option-coverage.txt` for the options that one section of the user manual documents.
pub struct ManualOptionTable {
    pub page: String,
    /// Empty if the section covers the whole page.
    pub heading: String,
    pub rows: Vec<ManualOptionTableRow>,
}

/// An entry of `option-coverage.txt`: a documented flag or configuration key, and the tests that exercise it.
pub struct ManualOptionTableRow {
    pub line: usize,
    pub option: String,
    pub coverage: OptionTestCoverage,
    /// The name of the system that the tests replace with a mock. It is empty if the tests use the real system.
    pub stand_in: String,
}

pub enum OptionTestCoverage {
    /// The option is tested. `tests` names each test as `FILE::TEST`, and `with` names the helper files that the tests
    /// use.
    Tests { tests: Vec<String>, with: Vec<String> },
    /// The option has no test. The string gives the reason.
    None(String),
}

pub fn sections(text: &str) -> Vec<ManualOptionTable> {
    let mut sections: Vec<ManualOptionTable> = Vec::new();
    let (mut file, mut shared, mut stand_in) = ("", "", "");
    let lines = text.lines().enumerate().filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    for (number, line) in lines {
        if let Some(header) = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
            let (page, heading) = header.split_once(": ").unwrap_or((header, ""));
            sections.push(ManualOptionTable { page: page.to_owned(), heading: heading.to_owned(), rows: Vec::new() });
            (file, shared, stand_in) = ("", "", "");
        } else if let Some(what) = line.strip_prefix("stand-in: ") {
            stand_in = what;
        } else if let Some(named) = line.strip_prefix("in ") {
            (file, shared) = named.split_once(" with ").unwrap_or((named, ""));
        } else {
            let (options, coverage_text) =
                line.split_once("  ").unwrap_or_else(|| panic!("option-coverage.txt:{}: {line}", number + 1));
            let section = sections.last_mut().expect("a heading comes first");
            section.rows.extend(expand_braces(options).into_iter().map(|option| ManualOptionTableRow {
                line: number + 1,
                option,
                coverage: read(coverage_text.trim(), file, shared),
                stand_in: stand_in.to_owned(),
            }));
        }
    }
    sections
}

fn read(coverage_text: &str, file: &str, shared: &str) -> OptionTestCoverage {
    if let Some(why) = coverage_text.strip_prefix("! ") {
        return OptionTestCoverage::None(why.to_owned());
    }
    let (tests, with) = coverage_text.split_once(" with ").unwrap_or((coverage_text, ""));
    let qualify = |test: &str| if test.contains("::") { test.to_owned() } else { format!("{file}::{test}") };
    OptionTestCoverage::Tests {
        tests: tests.split(' ').map(qualify).collect(),
        with: with.split_whitespace().chain(shared.split_whitespace()).map(str::to_owned).collect(),
    }
}

/// Expands braces: `a.{b,c}` becomes `a.b` and `a.c`.
fn expand_braces(options: &str) -> Vec<String> {
    let Some((before, rest)) = options.split_once('{') else { return vec![options.to_owned()] };
    let (inner, after) = rest.split_once('}').expect("a brace is closed");
    inner.split(',').flat_map(|one| expand_braces(&format!("{before}{one}{after}"))).collect()
}
