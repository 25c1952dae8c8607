//! The T-SQL layer of the simulator: turns statement text into state changes and result rows. It is the only layer that
//! interprets SQL text.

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
