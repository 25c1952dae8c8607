//! Tests the TDS protocol with real clients (tiberius, python-tds, pymssql).
//!
//! The TDS server under test is the real one, but the SQL engine behind it is a stub.

mod stub_engine;

mod encryption;
mod requests;
mod attention;
mod session_end;
mod values;
