//! Decodes client requests after login: SQL batches, RPC calls and transaction manager requests (MS-TDS 2.2.6.6,
//! 2.2.6.7, 2.2.6.9).
//!
//! Decoding does no I/O, and tests feed it arbitrary bytes.

use super::cursor::{ByteCursor, MalformedTdsMessage, utf16};
use super::parameter::{self, RpcParameterError};
use crate::interface::{SqlRpcParameter, SqlSessionRequest, SqlValue};

/// Skips the ALL_HEADERS block that precedes every request, checking only its structure.
pub fn skip_headers(cursor: &mut ByteCursor<'_>) -> Result<(), MalformedTdsMessage> {
    let total = usize::try_from(cursor.u32()?).map_err(|_| cursor.malformed())?;
    let headers = cursor.take(total.checked_sub(4).ok_or(cursor.malformed())?)?;
    let mut headers = ByteCursor::new("request's headers", headers);
    while !headers.is_empty() {
        let length = usize::try_from(headers.u32()?).map_err(|_| headers.malformed())?;
        // A header's length includes its own 4-byte length field and its 2-byte type, so it must be at least 6.
        if length < 6 {
            return Err(headers.malformed());
        }
        headers.take(length - 4)?;
    }
    Ok(())
}

/// Decodes the text of a SQL batch.
pub fn batch(body: &[u8]) -> Result<String, MalformedTdsMessage> {
    let mut cursor = ByteCursor::new("batch", body);
    skip_headers(&mut cursor)?;
    if !cursor.rest().len().is_multiple_of(2) {
        return Err(cursor.malformed());
    }
    Ok(utf16(cursor.rest()))
}

/// One decoded remote procedure call.
#[derive(Debug, Clone, PartialEq)]
pub struct RpcCall {
    pub name: String,
    pub parameters: Vec<SqlRpcParameter>,
}

impl RpcCall {
    pub fn into_request(self) -> SqlSessionRequest {
        let unqualified = self.name.rsplit('.').next().unwrap_or_default().trim_matches(['[', ']']);
        if unqualified.eq_ignore_ascii_case("sp_executesql") {
            return execute_sql(self.parameters);
        }
        SqlSessionRequest::Procedure { name: self.name, parameters: self.parameters }
    }
}

/// Builds an `sp_executesql` request, giving a name to each unnamed parameter. The first two are named `@stmt` and
/// `@params`. The others take their names from the declaration list in `@params`.
fn execute_sql(mut parameters: Vec<SqlRpcParameter>) -> SqlSessionRequest {
    for (parameter, name) in parameters.iter_mut().zip(["@stmt", "@params"]) {
        name.clone_into(&mut parameter.name);
    }
    let declared = match parameters.get(1).map(|declarations| &declarations.value) {
        Some(SqlValue::Text(declarations)) => declared_names(declarations),
        _ => Vec::new(),
    };
    for (parameter, name) in parameters.iter_mut().skip(2).zip(declared) {
        if parameter.name.is_empty() {
            parameter.name = name;
        }
    }
    SqlSessionRequest::Procedure { name: "sp_executesql".to_owned(), parameters }
}

/// Extracts the parameter names from a declaration list such as `@a int, @b decimal(10,2) OUTPUT`.
fn declared_names(declarations: &str) -> Vec<String> {
    let mut depth = 0_usize;
    declarations
        .split(|character| {
            match character {
                '(' => depth += 1,
                ')' => depth = depth.saturating_sub(1),
                _ => {}
            }
            character == ',' && depth == 0
        })
        .filter_map(|declaration| declaration.split_whitespace().next())
        .filter(|name| name.starts_with('@'))
        .map(str::to_owned)
        .collect()
}

/// The procedure names for the well-known procedure ids 1 to 15.
const PROCEDURES: [&str; 15] = [
    "sp_cursor",
    "sp_cursoropen",
    "sp_cursorprepare",
    "sp_cursorexecute",
    "sp_cursorprepexec",
    "sp_cursorunprepare",
    "sp_cursorfetch",
    "sp_cursoroption",
    "sp_cursorclose",
    "sp_executesql",
    "sp_prepare",
    "sp_execute",
    "sp_prepexec",
    "sp_prepexecrpc",
    "sp_unprepare",
];

/// Decodes the calls in an RPC message. There is usually only one.
pub fn calls(body: &[u8]) -> Result<Vec<RpcCall>, RpcParameterError> {
    const ANOTHER_FOLLOWS: u8 = 0xFF;
    const ANOTHER_FOLLOWS_BUT_DO_NOT_RUN: u8 = 0xFE;
    let mut cursor = ByteCursor::new("procedure call", body);
    skip_headers(&mut cursor)?;
    let mut calls = Vec::new();
    loop {
        let mut call = call(&mut cursor)?;
        let run = loop {
            match cursor.peek() {
                None => {
                    calls.push(call);
                    return Ok(calls);
                }
                Some(ANOTHER_FOLLOWS) => break true,
                Some(ANOTHER_FOLLOWS_BUT_DO_NOT_RUN) => break false,
                Some(_) => call.parameters.push(parameter::decode(&mut cursor, call.parameters.len() + 1)?),
            }
        };
        cursor.u8()?;
        if run {
            calls.push(call);
        }
        if cursor.is_empty() {
            return Ok(calls);
        }
    }
}

fn call(cursor: &mut ByteCursor<'_>) -> Result<RpcCall, MalformedTdsMessage> {
    let name = match cursor.u16()? {
        0xFFFF => {
            let number = usize::from(cursor.u16()?);
            let name = number.checked_sub(1).and_then(|index| PROCEDURES.get(index)).ok_or(cursor.malformed())?;
            (*name).to_owned()
        }
        units => cursor.text(usize::from(units))?,
    };
    let _flags = cursor.u16()?;
    Ok(RpcCall { name, parameters: Vec::new() })
}

/// A client's request to the transaction manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransactionManagerRequest {
    Begin(Option<&'static str>),
    /// Commits the transaction. If `next` is set, a new transaction begins immediately afterwards.
    Commit {
        next: bool,
    },
    Rollback {
        next: bool,
    },
    Save(String),
}

/// Decodes a transaction manager request.
pub fn transaction(body: &[u8]) -> Result<TransactionManagerRequest, MalformedTdsMessage> {
    let mut cursor = ByteCursor::new("transaction request", body);
    skip_headers(&mut cursor)?;
    match cursor.u16()? {
        5 => Ok(TransactionManagerRequest::Begin(isolation(cursor.u8()?, &cursor)?)),
        kind @ (7 | 8) => {
            let _name = cursor.b_varchar()?;
            let next = cursor.u8()? & 1 != 0;
            Ok(if kind == 7 {
                TransactionManagerRequest::Commit { next }
            } else {
                TransactionManagerRequest::Rollback { next }
            })
        }
        9 => Ok(TransactionManagerRequest::Save(cursor.b_varchar()?)),
        // Reject all other request types, because the simulator does not support distributed transactions.
        _ => Err(cursor.malformed()),
    }
}

fn isolation(level: u8, cursor: &ByteCursor<'_>) -> Result<Option<&'static str>, MalformedTdsMessage> {
    match level {
        0 => Ok(None),
        1 => Ok(Some("READ UNCOMMITTED")),
        2 => Ok(Some("READ COMMITTED")),
        3 => Ok(Some("REPEATABLE READ")),
        4 => Ok(Some("SERIALIZABLE")),
        5 => Ok(Some("SNAPSHOT")),
        _ => Err(cursor.malformed()),
    }
}

impl TransactionManagerRequest {
    /// Translates this transaction manager request into T-SQL that the simulated SQL engine can execute.
    pub fn statement(&self) -> String {
        match self {
            TransactionManagerRequest::Begin(None) => "BEGIN TRANSACTION".to_owned(),
            TransactionManagerRequest::Begin(Some(level)) => {
                format!("SET TRANSACTION ISOLATION LEVEL {level}; BEGIN TRANSACTION")
            }
            TransactionManagerRequest::Commit { next: false } => "COMMIT TRANSACTION".to_owned(),
            TransactionManagerRequest::Commit { next: true } => "COMMIT TRANSACTION; BEGIN TRANSACTION".to_owned(),
            TransactionManagerRequest::Rollback { next: false } => "ROLLBACK TRANSACTION".to_owned(),
            TransactionManagerRequest::Rollback { next: true } => "ROLLBACK TRANSACTION; BEGIN TRANSACTION".to_owned(),
            TransactionManagerRequest::Save(name) => format!("SAVE TRANSACTION [{}]", name.replace(']', "]]")),
        }
    }
}
