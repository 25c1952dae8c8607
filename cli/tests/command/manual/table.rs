//! Parses `option-coverage.txt`, whose header describes the format.

/// The entries for one heading of the manual.
pub struct OptionCoverageSection {
    pub page: String,
    /// Empty if the section covers the whole page.
    pub heading: String,
    pub rows: Vec<CliOptionTestCoverage>,
}

/// One option and its test coverage.
pub struct CliOptionTestCoverage {
    pub line: usize,
    pub option: String,
    pub coverage: TestCoverage,
    /// The component that the test mocks; empty if it uses the real one.
    pub stand_in: String,
}

pub enum TestCoverage {
    /// The tests as FILE::TEST, and their shared helper files.
    Tests { tests: Vec<String>, with: Vec<String> },
    /// The option has no test. The string gives the reason.
    None(String),
}

pub fn sections(text: &str) -> Vec<OptionCoverageSection> {
    let mut sections: Vec<OptionCoverageSection> = Vec::new();
    let (mut file, mut shared, mut stand_in) = ("", "", "");
    let lines = text.lines().enumerate().filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    for (number, line) in lines {
        if let Some(header) = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
            let (page, heading) = header.split_once(": ").unwrap_or((header, ""));
            sections.push(OptionCoverageSection {
                page: page.to_owned(),
                heading: heading.to_owned(),
                rows: Vec::new(),
            });
            (file, shared, stand_in) = ("", "", "");
        } else if let Some(what) = line.strip_prefix("stand-in: ") {
            stand_in = what;
        } else if let Some(named) = line.strip_prefix("in ") {
            (file, shared) = named.split_once(" with ").unwrap_or((named, ""));
        } else {
            let (options, trial) =
                line.split_once("  ").unwrap_or_else(|| panic!("option-coverage.txt:{}: {line}", number + 1));
            let section = sections.last_mut().expect("a heading comes first");
            section.rows.extend(expand_braces(options).into_iter().map(|option| CliOptionTestCoverage {
                line: number + 1,
                option,
                coverage: read(trial.trim(), file, shared),
                stand_in: stand_in.to_owned(),
            }));
        }
    }
    sections
}

fn read(trial: &str, file: &str, shared: &str) -> TestCoverage {
    if let Some(why) = trial.strip_prefix("! ") {
        return TestCoverage::None(why.to_owned());
    }
    let (tests, with) = trial.split_once(" with ").unwrap_or((trial, ""));
    let whole = |test: &str| if test.contains("::") { test.to_owned() } else { format!("{file}::{test}") };
    TestCoverage::Tests {
        tests: tests.split(' ').map(whole).collect(),
        with: with.split_whitespace().chain(shared.split_whitespace()).map(str::to_owned).collect(),
    }
}

/// Expands braces: `a.{b,c}` becomes `a.b` and `a.c`.
fn expand_braces(options: &str) -> Vec<String> {
    let Some((before, rest)) = options.split_once('{') else { return vec![options.to_owned()] };
    let (inner, after) = rest.split_once('}').expect("a brace is closed");
    inner.split(',').flat_map(|one| expand_braces(&format!("{before}{one}{after}"))).collect()
}
