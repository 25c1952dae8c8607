//! Byte-level unit tests of the TDS protocol components.

mod packet;
mod wire;
mod prepared;
mod calendar;
mod codepage;
mod column;
mod response;
