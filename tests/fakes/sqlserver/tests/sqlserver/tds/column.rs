//! Encoding and decoding of column values.

use baton_sqlserver::interface::{SqlType, SqlValue};
use baton_sqlserver::tds::column::{ColumnTypeMismatch, put_type, put_value};
use baton_sqlserver::tds::cursor::ByteCursor;
use baton_sqlserver::tds::parameter;
use bytes::{BufMut as _, BytesMut};
use proptest::prelude::*;

/// Encodes a value as a column and decodes it as a parameter; both use the same wire format.
fn round_trip(kind: SqlType, value: &SqlValue) -> SqlValue {
    let mut bytes = BytesMut::new();
    // Make the bytes a valid RPC parameter by prefixing an empty name and no status flags.
    bytes.put_slice(&[0, 0]);
    put_type(&mut bytes, kind);
    put_value(&mut bytes, kind, value).unwrap();
    let mut cursor = ByteCursor::new("parameter", &bytes);
    let parameter = parameter::decode(&mut cursor, 1).unwrap();
    assert!(cursor.is_empty(), "{kind:?} {value:?} left {:02x?}", cursor.rest());
    parameter.value
}

fn typed_value() -> impl Strategy<Value = (SqlType, SqlValue)> {
    let text = proptest::collection::vec(any::<char>(), 0..300).prop_map(|text| text.into_iter().collect::<String>());
    let latin = "[a-zA-Z äöüß€]{0,100}";
    let digits = 10_i128.pow(25) - 1;
    prop_oneof![
        any::<bool>().prop_map(|value| (SqlType::Bit, SqlValue::Bit(value))),
        any::<u8>().prop_map(|value| (SqlType::TinyInt, SqlValue::TinyInt(value))),
        any::<i16>().prop_map(|value| (SqlType::SmallInt, SqlValue::SmallInt(value))),
        any::<i32>().prop_map(|value| (SqlType::Int, SqlValue::Int(value))),
        any::<i64>().prop_map(|value| (SqlType::BigInt, SqlValue::BigInt(value))),
        any::<f64>()
            .prop_filter("not equal to itself", |value| !value.is_nan())
            .prop_map(|value| (SqlType::Float, SqlValue::Float(value))),
        (-digits..=digits).prop_map(|value| (SqlType::Numeric { precision: 25 }, SqlValue::Numeric(value))),
        any::<[u8; 16]>().prop_map(|value| (SqlType::UniqueIdentifier, SqlValue::Guid(value))),
        text.clone().prop_map(|value| (SqlType::NVarChar { length: 600 }, SqlValue::Text(value))),
        text.prop_map(|value| (SqlType::NVarChar { length: 0 }, SqlValue::Text(value.repeat(40)))),
        latin.prop_map(|value| (SqlType::VarChar { length: 100 }, SqlValue::Text(value))),
        proptest::collection::vec(any::<u8>(), 0..300)
            .prop_map(|value| (SqlType::VarBinary { length: 300 }, SqlValue::Binary(value))),
        proptest::collection::vec(any::<u8>(), 0..30_000)
            .prop_map(|value| (SqlType::VarBinary { length: 0 }, SqlValue::Binary(value))),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn column_values_round_trip_through_wire_format((kind, value) in typed_value()) {
        prop_assert_eq!(round_trip(kind, &value), value);
        prop_assert_eq!(round_trip(kind, &SqlValue::Null), SqlValue::Null);
    }

    #[test]
    fn datetime_round_trips_within_tick_precision(milliseconds in -2_208_988_800_000_i64..253_402_300_799_000) {
        let SqlValue::DateTime(back) = round_trip(SqlType::DateTime, &SqlValue::DateTime(milliseconds)) else { panic!() };
        prop_assert!((back - milliseconds).abs() <= 2, "{} became {}", milliseconds, back);
    }
}

#[test]
fn value_not_fitting_column_type_is_rejected() {
    let long = SqlValue::Text("12345".into());
    for (kind, value) in [
        (SqlType::NVarChar { length: 4 }, long.clone()),
        (SqlType::VarChar { length: 4 }, long.clone()),
        (SqlType::Char { length: 4 }, long.clone()),
        (SqlType::VarBinary { length: 1 }, SqlValue::Binary(vec![1, 2])),
        (SqlType::Int, SqlValue::BigInt(1 << 31)),
        (SqlType::TinyInt, SqlValue::Int(-1)),
        (SqlType::Numeric { precision: 3 }, SqlValue::Int(1000)),
        (SqlType::Int, SqlValue::Bit(true)),
        (SqlType::Bit, SqlValue::Int(1)),
        (SqlType::Int, long.clone()),
        (SqlType::VarBinary { length: 0 }, long),
        (SqlType::DateTime, SqlValue::DateTime(i64::MAX)),
    ] {
        let expected = ColumnTypeMismatch { kind, value: value.clone() };
        assert_eq!(put_value(&mut BytesMut::new(), kind, &value), Err(expected));
    }
    // Text length is measured in UTF-16 code units, not in bytes.
    put_value(&mut BytesMut::new(), SqlType::NVarChar { length: 4 }, &SqlValue::Text("𝄞𝄞".into())).unwrap();
    put_value(&mut BytesMut::new(), SqlType::Numeric { precision: 38 }, &SqlValue::Numeric(-(10_i128.pow(38) - 1)))
        .unwrap();
}
