//! Human-readable byte sizes such as `20GiB`.

use std::{fmt, str::FromStr};

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};

/// A number of bytes, written as `20GiB`, `1.5TB` or a plain number. `G` means GiB, as in `df -h`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ByteSize(pub u64);

/// Lowercase unit suffixes and their sizes in bytes.
const UNITS: [(&str, u64); 14] = [
    ("", 1),
    ("b", 1),
    ("k", 1 << 10),
    ("kib", 1 << 10),
    ("kb", 1_000),
    ("m", 1 << 20),
    ("mib", 1 << 20),
    ("mb", 1_000_000),
    ("g", 1 << 30),
    ("gib", 1 << 30),
    ("gb", 1_000_000_000),
    ("t", 1 << 40),
    ("tib", 1 << 40),
    ("tb", 1_000_000_000_000),
];

impl ByteSize {
    /// Formats the size rounded for display: `19.5 GiB`.
    pub fn format_rounded(self) -> String {
        let mut left = self.0 as f64;
        let mut unit = "bytes";
        for larger in ["KiB", "MiB", "GiB", "TiB"] {
            if left < 1024.0 {
                break;
            }
            left /= 1024.0;
            unit = larger;
        }
        if unit == "bytes" { format!("{} bytes", self.0) } else { format!("{left:.1} {unit}") }
    }
}

/// The error for a size that does not parse.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid size {0:?}: expected a value such as 500MiB or 20GiB, or a number of bytes")]
pub struct InvalidSize(pub String);

impl FromStr for ByteSize {
    type Err = InvalidSize;
    fn from_str(value: &str) -> Result<Self, InvalidSize> {
        let text = value.trim();
        let end = text.find(|sign: char| !sign.is_ascii_digit() && sign != '.').unwrap_or(text.len());
        let (number, name) = text.split_at(end);
        let name = name.trim_start().to_ascii_lowercase();
        let unit = UNITS.iter().find(|(known, _)| *known == name).map(|(_, bytes)| *bytes);
        let bytes = unit.and_then(|unit| match number.parse::<u64>() {
            Ok(number) => number.checked_mul(unit),
            Err(_) => {
                let bytes = number.parse::<f64>().ok()? * unit as f64;
                (bytes < u64::MAX as f64).then(|| bytes.ceil() as u64)
            }
        });
        bytes.map(Self).ok_or_else(|| InvalidSize(value.to_owned()))
    }
}

/// Formats the exact size in the largest unit that divides it evenly.
impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units: [(&str, u64); 4] = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
        match units.into_iter().find(|(_, bytes)| self.0 >= *bytes && self.0.is_multiple_of(*bytes)) {
            Some((unit, bytes)) => f.pad(&format!("{}{unit}", self.0 / bytes)),
            None => f.pad(&self.0.to_string()),
        }
    }
}

impl TryFrom<String> for ByteSize {
    type Error = InvalidSize;
    fn try_from(value: String) -> Result<Self, InvalidSize> {
        value.parse()
    }
}

impl From<ByteSize> for String {
    fn from(value: ByteSize) -> String {
        value.to_string()
    }
}

impl JsonSchema for ByteSize {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Size".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        schemars::json_schema!({ "type": "string", "description": "a size: 500MiB, 20GiB, or a number of bytes" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_size_round_trips_through_string() {
        let known: [(&str, u64, &str); 8] = [
            ("20GiB", 20 << 30, "20GiB"),
            ("20G", 20 << 30, "20GiB"),
            ("20 GB", 20_000_000_000, "19531250KiB"),
            ("1.5TiB", 3 << 39, "1536GiB"),
            ("500mb", 500_000_000, "500000000"),
            ("1000001", 1_000_001, "1000001"),
            ("0.5", 1, "1"),
            ("0", 0, "0"),
        ];
        for (text, bytes, written) in known {
            let size: ByteSize = text.parse().unwrap_or_else(|error| panic!("{error}"));
            assert_eq!((size.0, size.to_string().as_str()), (bytes, written), "{text}");
            assert_eq!(written.parse(), Ok(size));
        }
        for bad in ["", "GiB", "-1", "1.2.3", "5 apples", "1e9", "99999999999999999999", "16777216TiB"] {
            assert!(bad.parse::<ByteSize>().is_err(), "{bad:?}");
        }
        let rough = [0, 1023, 1024, 20_937_965_568].map(|bytes| ByteSize(bytes).format_rounded());
        assert_eq!(rough, ["0 bytes", "1023 bytes", "1.0 KiB", "19.5 GiB"]);
    }
}
