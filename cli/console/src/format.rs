//! Formats durations, counts and names for the pages.

pub use baton_encoding::{count, shell_quote};
use baton_model::{outage::round_downtime, time::TimeSpan};

/// Formats as `20 ms`, `1.5 s`, `48 s` or `8 min 12 s`.
pub fn duration(span: TimeSpan) -> String {
    match span.0 {
        ms @ 1..100 => format!("{ms}\u{a0}ms"),
        ms @ 100..10_000 if ms % 1000 >= 100 => format!("{}.{}\u{a0}s", ms / 1000, ms % 1000 / 100),
        _ => whole_seconds(span),
    }
}

/// Formats with at most two units. The browser script uses the same format.
pub fn whole_seconds(span: TimeSpan) -> String {
    let seconds = span.0 / 1000;
    let (size, unit, small_size, small_unit) = match seconds {
        0..60 => return format!("{seconds}\u{a0}s"),
        60..3600 => (60, "min", 1, "s"),
        3600..86_400 => (3600, "h", 60, "min"),
        _ => (86_400, "d", 3600, "h"),
    };
    match seconds % size / small_size {
        0 => format!("{}\u{a0}{unit}", seconds / size),
        rest => format!("{}\u{a0}{unit} {rest}\u{a0}{small_unit}", seconds / size),
    }
}

/// Probes run at intervals, so only an upper bound of a downtime is known. It is rounded up.
pub fn downtime(span: TimeSpan) -> String {
    format!("≤\u{a0}{}", duration(round_downtime(span)))
}

pub fn age(span: TimeSpan) -> String {
    match span.0 / 60_000 {
        0 => "Just now".to_owned(),
        minutes @ 1..60 => format!("{minutes}\u{a0}min ago"),
        minutes @ 60..2880 => format!("{}\u{a0}h ago", minutes / 60),
        minutes => format!("{}\u{a0}days ago", minutes / 1440),
    }
}

pub fn capitalize(text: &str) -> String {
    let mut characters = text.chars();
    characters.next().into_iter().flat_map(char::to_uppercase).chain(characters).collect()
}

pub fn truncate(text: &str, characters: usize) -> String {
    baton_encoding::truncate(text, characters, "…")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_at_most_two_units() {
        let shown = [0, 20, 1_550, 48_900, 492_000, 600_000, 273_600_000]
            .map(|ms| duration(TimeSpan(ms)).replace('\u{a0}', " "));
        assert_eq!(shown, ["0 s", "20 ms", "1.5 s", "48 s", "8 min 12 s", "10 min", "3 d 4 h"]);
    }
}
