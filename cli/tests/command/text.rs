//! The output style and assertions that tests of rendered text share.

use baton_cli::output::style::OutputStyle;

pub fn style() -> OutputStyle {
    OutputStyle { width: 100, color: false, unicode: true, zone: jiff::tz::TimeZone::UTC }
}

#[track_caller]
pub fn assert_contains(output: &str, expected: &[&str]) {
    let missing: Vec<_> = expected.iter().filter(|text| !output.contains(**text)).collect();
    assert!(missing.is_empty(), "no {missing:?} in\n{output}");
}
