//! The T-SQL layer: turns statement text into state changes and result rows. The simulation model contains no SQL text,
//! and the protocol layer does not interpret statements.

pub mod token;
pub mod syntax;
pub mod parse;
pub mod value;
pub mod rows;
pub mod session;
pub mod reader;
pub mod evaluate;
pub mod function;
pub mod select;
pub mod view;
pub mod table;
pub mod batch;
pub mod run;
pub mod procedure;
pub mod shipping;
pub mod backup;
