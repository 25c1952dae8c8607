//! Tests the TDS protocol with real clients (tiberius, python-tds, pymssql) and with arbitrary bytes.
//!
//! The engine behind the protocol is a stub. Everything else is real.

mod raw;
mod toy;

mod encryption;
mod requests;
mod attention;
mod session_end;
mod values;
mod garbage;
