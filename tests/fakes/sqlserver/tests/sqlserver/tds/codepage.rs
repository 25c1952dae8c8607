//! Tests of encoding and decoding text in Windows code page 1252.

use baton_sqlserver::tds::codepage::{decode, encode};

#[test]
fn cp1252_round_trips_every_byte() {
    let bytes: Vec<u8> = (0..=255).collect();
    assert_eq!(encode(&decode(&bytes)), bytes);
    assert_eq!(encode("5 € für Łódź"), b"5 \x80 f\xFCr ?\xF3d?");
}
