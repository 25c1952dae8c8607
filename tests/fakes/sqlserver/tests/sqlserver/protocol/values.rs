//! Tests the decoding of RPC parameters of every supported SQL type. The parameters are encoded by hand from the TDS
//! specification, because no test client sends all types.

use baton_sqlserver::interface::SqlValue;
use baton_sqlserver::tds::request;

/// Builds the ALL_HEADERS block that precedes every TDS request. It contains only the transaction descriptor header.
pub fn headers() -> Vec<u8> {
    let mut headers = vec![22, 0, 0, 0, 18, 0, 0, 0, 2, 0];
    headers.extend([0; 8]);
    headers.extend([1, 0, 0, 0]);
    headers
}

const COLLATION: [u8; 5] = [0x09, 0x04, 0xD0, 0x00, 0x34];

fn text(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn with_collation(kind: u8, length: u16, rest: &[u8]) -> Vec<u8> {
    [&[kind], length.to_le_bytes().as_slice(), &COLLATION, rest].concat()
}

/// Returns the test cases. Each has a name, the bytes of an encoded parameter (type information and value), and the
/// expected decoded value.
pub fn table() -> Vec<(&'static str, Vec<u8>, SqlValue)> {
    let pieces = |bytes: &[u8], total: u64| {
        let (a, b) = bytes.split_at(bytes.len() / 2);
        [
            total.to_le_bytes().as_slice(),
            &(a.len() as u32).to_le_bytes(),
            a,
            &(b.len() as u32).to_le_bytes(),
            b,
            &[0; 4],
        ]
        .concat()
    };
    let unknown = u64::MAX - 1;
    vec![
        ("null", vec![0x1F], SqlValue::Null),
        ("tinyint", vec![0x30, 200], SqlValue::TinyInt(200)),
        ("bit", vec![0x32, 1], SqlValue::Bit(true)),
        ("smallint", vec![0x34, 0xFE, 0xFF], SqlValue::SmallInt(-2)),
        ("int", vec![0x38, 1, 0, 0, 0], SqlValue::Int(1)),
        ("bigint", vec![0x7F, 0, 0, 0, 0, 1, 0, 0, 0], SqlValue::BigInt(1 << 32)),
        ("real", [&[0x3B], 1.5_f32.to_le_bytes().as_slice()].concat(), SqlValue::Float(1.5)),
        ("float", [&[0x3E], (-0.25_f64).to_le_bytes().as_slice()].concat(), SqlValue::Float(-0.25)),
        ("datetime", vec![0x3D, 0xDF, 0x63, 0, 0, 0x2C, 1, 0, 0], SqlValue::DateTime(1000)),
        ("smalldatetime", vec![0x3A, 0xDF, 0x63, 2, 0], SqlValue::DateTime(120_000)),
        ("intn 1", vec![0x26, 1, 1, 7], SqlValue::TinyInt(7)),
        ("intn 2", vec![0x26, 2, 2, 7, 0], SqlValue::SmallInt(7)),
        ("intn 4", vec![0x26, 4, 4, 7, 0, 0, 0], SqlValue::Int(7)),
        ("intn 8", vec![0x26, 8, 8, 7, 0, 0, 0, 0, 0, 0, 0], SqlValue::BigInt(7)),
        ("intn null", vec![0x26, 4, 0], SqlValue::Null),
        ("bitn", vec![0x68, 1, 1, 0], SqlValue::Bit(false)),
        ("fltn", [&[0x6D, 8, 8], 2.5_f64.to_le_bytes().as_slice()].concat(), SqlValue::Float(2.5)),
        ("datetimn", vec![0x6F, 8, 8, 0xDF, 0x63, 0, 0, 0, 0, 0, 0], SqlValue::DateTime(0)),
        ("datetimn null", vec![0x6F, 8, 0], SqlValue::Null),
        ("decimal", vec![0x6A, 5, 9, 2, 5, 1, 0xC8, 0, 0, 0], SqlValue::Numeric(2)),
        ("numeric with a fraction", vec![0x6C, 5, 9, 2, 5, 0, 0x96, 0, 0, 0], SqlValue::Float(-1.5)),
        (
            "numeric of 38 digits",
            [&[0x6C, 17, 38, 0, 17, 1], [0xFF; 15].as_slice(), &[0x0F]].concat(),
            SqlValue::Numeric((1 << 124) - 1),
        ),
        ("numeric null", vec![0x6C, 17, 38, 0, 0], SqlValue::Null),
        (
            "guid",
            vec![0x24, 16, 16, 4, 3, 2, 1, 6, 5, 8, 7, 9, 10, 11, 12, 13, 14, 15, 16],
            SqlValue::Guid([1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16]),
        ),
        ("guid null", vec![0x24, 16, 0], SqlValue::Null),
        ("varbinary", vec![0xA5, 8, 0, 2, 0, 1, 2], SqlValue::Binary(vec![1, 2])),
        ("varbinary null", vec![0xA5, 8, 0, 0xFF, 0xFF], SqlValue::Null),
        (
            "varbinary(max)",
            [&[0xA5, 0xFF, 0xFF], pieces(&[1, 2, 3], 3).as_slice()].concat(),
            SqlValue::Binary(vec![1, 2, 3]),
        ),
        ("binary", vec![0xAD, 2, 0, 2, 0, 1, 2], SqlValue::Binary(vec![1, 2])),
        ("varchar", with_collation(0xA7, 8, &[3, 0, b'5', b' ', 0x80]), SqlValue::Text("5 €".into())),
        ("char", with_collation(0xAF, 3, &[3, 0, b'a', b' ', b' ']), SqlValue::Text("a  ".into())),
        (
            "nvarchar",
            with_collation(0xE7, 20, &[&[4, 0], text("ä𝄞").get(..4).unwrap()].concat()),
            SqlValue::Text("ä\u{FFFD}".into()),
        ),
        ("nchar", with_collation(0xEF, 4, &[&[4, 0], text("ab").as_slice()].concat()), SqlValue::Text("ab".into())),
        ("nvarchar null", with_collation(0xE7, 20, &[0xFF, 0xFF]), SqlValue::Null),
        (
            "nvarchar(max)",
            with_collation(0xE7, 0xFFFF, &pieces(&text("größer"), unknown)),
            SqlValue::Text("größer".into()),
        ),
        ("nvarchar(max) null", with_collation(0xE7, 0xFFFF, &[0xFF; 8]), SqlValue::Null),
    ]
}

/// Builds one RPC call per value, plus one call with all values.
pub fn calls() -> Vec<Vec<u8>> {
    let parameter = |value: &[u8]| [&[2], text("@p").as_slice(), &[0], value].concat();
    let begin = [headers(), vec![3, 0], text("s_p"), vec![0, 0]].concat();
    let mut all = begin.clone();
    let mut calls = Vec::new();
    for (_, value, _) in table() {
        all.extend(parameter(&value));
        calls.push([begin.clone(), parameter(&value)].concat());
    }
    calls.push(all);
    calls
}

#[test]
fn every_parameter_type_is_decoded() {
    for ((name, bytes, expected), call) in table().into_iter().zip(calls()) {
        let calls = request::calls(&call).unwrap_or_else(|error| panic!("{name}: {error} {bytes:02x?}"));
        let [call] = calls.as_slice() else { panic!("{name}: {calls:?}") };
        let [parameter] = call.parameters.as_slice() else { panic!("{name}: {call:?}") };
        assert_eq!((call.name.as_str(), parameter.name.as_str(), &parameter.value), ("s_p", "@p", &expected), "{name}");
    }
    let all = request::calls(calls().last().unwrap()).unwrap();
    assert_eq!(all[0].parameters.len(), table().len());
}

#[test]
fn truncated_parameter_value_is_rejected() {
    for ((name, _, _), call) in table().into_iter().zip(calls()) {
        let cut = &call[..call.len() - 1];
        assert!(request::calls(cut).is_err(), "{name}");
    }
}

#[test]
fn rpc_batch_is_decoded_into_separate_calls() {
    let call = |name: &str| [vec![name.len() as u8, 0], text(name), vec![0, 0]].concat();
    let message = [headers(), call("a"), vec![0xFF], call("b"), vec![0xFE], call("c")].concat();
    let names: Vec<String> = request::calls(&message).unwrap().into_iter().map(|call| call.name).collect();
    // Call `b` is skipped, because it is followed by the no-execute flag (0xFE).
    assert_eq!(names, ["a", "c"]);
}

#[test]
fn error_for_unknown_data_type_includes_its_type_code() {
    let message = [headers(), vec![0xFF, 0xFF, 10, 0, 0, 0], vec![0, 0, 0xF3, 0, 0]].concat();
    let error = request::calls(&message).unwrap_err().to_string();
    assert!(error.contains("Data type 0xF3 is unknown"), "{error}");
}
