//! The order of tokens in a TDS response.

use baton_sqlserver::interface::{
    ResultSetColumn, SqlResponsePart, SqlRpcParameter, SqlServerMessage, SqlType, SqlValue,
};
use baton_sqlserver::tds::login::TdsVersion;
use baton_sqlserver::tds::response::{ResponseEncodeError, ResponseEncoder};
use bytes::BytesMut;

const MORE: u16 = 0x01;
const FAILED: u16 = 0x02;
const COUNT: u16 = 0x10;
const ATTENTION: u16 = 0x20;

/// A response token, reduced to the fields needed to check ordering.
#[derive(Debug, PartialEq)]
enum TdsResponseToken {
    Columns,
    Row,
    RowWithoutNulls,
    Error(i32),
    Info(i32),
    Change(u8),
    Done(u16, u64),
    DoneProcedure(u16),
    DoneInProcedure(u16, u64),
    Status(i32),
    Value,
}

fn done(bytes: &mut &[u8]) -> (u16, u64) {
    let (done, rest) = bytes.split_at(12);
    *bytes = rest;
    (u16::from_le_bytes([done[0], done[1]]), u64::from_le_bytes(done[4..].try_into().unwrap()))
}

/// Parses an encoded TDS response into tokens. It assumes that any result set has the single column `v int`, and that
/// any output parameter is `@o int`.
fn read(bytes: &BytesMut) -> Vec<TdsResponseToken> {
    let mut bytes = &bytes[..];
    let mut parsed = Vec::new();
    while let [token, rest @ ..] = bytes {
        bytes = rest;
        let with_length = |bytes: &mut &[u8]| {
            let length = usize::from(u16::from_le_bytes([bytes[0], bytes[1]]));
            let (body, rest) = bytes[2..].split_at(length);
            *bytes = rest;
            body.to_vec()
        };
        parsed.push(match token {
            0x81 => {
                bytes = &bytes[2 + 4 + 2 + 2 + 1 + 2..];
                TdsResponseToken::Columns
            }
            0xD1 => {
                bytes = &bytes[1 + usize::from(bytes[0])..];
                TdsResponseToken::Row
            }
            0xD2 => {
                assert_eq!(bytes[0], 1);
                bytes = &bytes[1..];
                TdsResponseToken::RowWithoutNulls
            }
            0xAA => TdsResponseToken::Error(i32::from_le_bytes(with_length(&mut bytes)[..4].try_into().unwrap())),
            0xAB => TdsResponseToken::Info(i32::from_le_bytes(with_length(&mut bytes)[..4].try_into().unwrap())),
            0xE3 => TdsResponseToken::Change(with_length(&mut bytes)[0]),
            0xFD => {
                let (status, rows) = done(&mut bytes);
                TdsResponseToken::Done(status, rows)
            }
            0xFE => TdsResponseToken::DoneProcedure(done(&mut bytes).0),
            0xFF => {
                let (status, rows) = done(&mut bytes);
                TdsResponseToken::DoneInProcedure(status, rows)
            }
            0x79 => {
                let (status, rest) = bytes.split_at(4);
                bytes = rest;
                TdsResponseToken::Status(i32::from_le_bytes(status.try_into().unwrap()))
            }
            0xAC => {
                bytes = &bytes[2 + 1 + 4 + 1 + 4 + 2 + 2 + 5..];
                TdsResponseToken::Value
            }
            other => panic!("token {other:#x}"),
        });
    }
    parsed
}

fn columns() -> SqlResponsePart {
    SqlResponsePart::Columns(vec![ResultSetColumn { name: "v".into(), kind: SqlType::Int, nullable: true }])
}

fn row(value: SqlValue) -> SqlResponsePart {
    SqlResponsePart::Row(vec![value])
}

fn server_message(number: i32, class: u8) -> SqlResponsePart {
    let (text, procedure) = ("text".to_owned(), String::new());
    SqlResponsePart::Message(SqlServerMessage { number, state: 1, class, text, procedure, line: 1 })
}

fn statement_done(rows: Option<u64>, failed: bool) -> SqlResponsePart {
    SqlResponsePart::Done { rows, failed }
}

fn tokens(in_procedure: bool, answers: Vec<SqlResponsePart>) -> Vec<TdsResponseToken> {
    let mut database = "master".to_owned();
    let mut response = ResponseEncoder::new("s", TdsVersion::V74, in_procedure, &mut database);
    let mut out = BytesMut::new();
    for answer in answers {
        response.put(&mut out, answer).unwrap();
    }
    response.finish(&mut out, false).unwrap();
    read(&out)
}

#[test]
fn only_last_done_token_signals_end_of_results() {
    let answers = vec![
        columns(),
        row(SqlValue::Int(1)),
        row(SqlValue::Null),
        statement_done(Some(2), false),
        statement_done(Some(5), false),
        server_message(3211, 10),
        statement_done(None, false),
    ];
    let expected = [
        TdsResponseToken::Columns,
        TdsResponseToken::Row,
        TdsResponseToken::RowWithoutNulls,
        TdsResponseToken::Done(MORE | COUNT, 2),
        TdsResponseToken::Done(MORE | COUNT, 5),
        TdsResponseToken::Info(3211),
        TdsResponseToken::Done(0, 0),
    ];
    assert_eq!(tokens(false, answers), expected);
}

#[test]
fn error_flag_is_set_only_on_failed_statement() {
    let answers = vec![server_message(50_001, 16), statement_done(None, true), statement_done(Some(1), false)];
    assert_eq!(
        tokens(false, answers),
        [TdsResponseToken::Error(50_001), TdsResponseToken::Done(MORE | FAILED, 0), TdsResponseToken::Done(COUNT, 1)]
    );
}

#[test]
fn encoder_adds_final_done_token_if_missing() {
    assert_eq!(tokens(false, vec![]), [TdsResponseToken::Done(0, 0)]);
    assert_eq!(
        tokens(false, vec![server_message(102, 15)]),
        [TdsResponseToken::Error(102), TdsResponseToken::Done(FAILED, 0)]
    );
    let after = vec![statement_done(Some(1), false), server_message(0, 0)];
    assert_eq!(
        tokens(false, after),
        [TdsResponseToken::Done(MORE | COUNT, 1), TdsResponseToken::Info(0), TdsResponseToken::Done(0, 0)]
    );
}

#[test]
fn procedure_response_ends_with_return_values_and_completion_token() {
    let output = SqlRpcParameter { name: "@o".into(), value: SqlValue::Int(1), output: true };
    let answers = vec![
        SqlResponsePart::Output(output),
        columns(),
        row(SqlValue::Int(1)),
        statement_done(Some(1), false),
        SqlResponsePart::ReturnStatus(7),
    ];
    let expected = [
        TdsResponseToken::Columns,
        TdsResponseToken::Row,
        TdsResponseToken::DoneInProcedure(MORE | COUNT, 1),
        TdsResponseToken::Status(7),
        TdsResponseToken::Value,
        TdsResponseToken::DoneProcedure(0),
    ];
    assert_eq!(tokens(true, answers), expected);
    let failed = vec![server_message(1205, 13), statement_done(None, true)];
    let expected = [
        TdsResponseToken::Error(1205),
        TdsResponseToken::DoneInProcedure(MORE | FAILED, 0),
        TdsResponseToken::Status(0),
        TdsResponseToken::DoneProcedure(FAILED),
    ];
    assert_eq!(tokens(true, failed), expected);
}

#[test]
fn cancelled_response_omits_results_and_acknowledges_cancellation() {
    let mut database = "master".to_owned();
    let mut response = ResponseEncoder::new("s", TdsVersion::V74, true, &mut database);
    let mut out = BytesMut::new();
    for answer in [columns(), row(SqlValue::Int(1))] {
        response.put(&mut out, answer).unwrap();
    }
    response.cancel();
    let late = [
        row(SqlValue::Int(2)),
        server_message(3204, 16),
        SqlResponsePart::Database("db1".into()),
        statement_done(Some(2), true),
        SqlResponsePart::ReturnStatus(1),
    ];
    for answer in late {
        response.put(&mut out, answer).unwrap();
    }
    response.finish(&mut out, false).unwrap();
    let expected = [
        TdsResponseToken::Columns,
        TdsResponseToken::Row,
        TdsResponseToken::Error(3204),
        TdsResponseToken::Change(1),
        TdsResponseToken::Done(ATTENTION, 0),
    ];
    assert_eq!(read(&out), expected);
    assert_eq!(database, "db1");
}

#[test]
fn encoder_writes_nothing_when_row_does_not_match_columns() {
    let mut database = String::new();
    let mut response = ResponseEncoder::new("s", TdsVersion::V72, false, &mut database);
    let mut out = BytesMut::new();
    assert_eq!(
        response.put(&mut out, row(SqlValue::Int(1))),
        Err(ResponseEncodeError::Width { columns: 0, values: 1 })
    );
    response.put(&mut out, columns()).unwrap();
    assert!(response.put(&mut out, SqlResponsePart::Row(vec![])).is_err());
    assert!(matches!(
        response.put(&mut out, row(SqlValue::BigInt(1 << 40))),
        Err(ResponseEncodeError::TypeMismatch(_))
    ));
    assert!(matches!(
        response.put(&mut out, row(SqlValue::Text("1".into()))),
        Err(ResponseEncodeError::TypeMismatch(_))
    ));
    response.put(&mut out, row(SqlValue::TinyInt(1))).unwrap();
    // TDS 7.2 clients do not support null-compressed rows (NBCROW).
    response.put(&mut out, row(SqlValue::Null)).unwrap();
    response.finish(&mut out, false).unwrap();
    assert_eq!(
        read(&out),
        [TdsResponseToken::Columns, TdsResponseToken::Row, TdsResponseToken::Row, TdsResponseToken::Done(0, 0)]
    );
}
