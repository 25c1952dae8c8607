//! Decodes user-edited text files, identifies invisible or lookalike Unicode characters, and shortens text.
//!
//! The encoding is never guessed. A file with an unrecognized encoding is rejected, with the position of the error.

mod decode;
mod lookalike;
mod text;

pub use decode::{REMEDY, TextDecodingError, decode, normalize_line_endings};
pub use lookalike::{find_stray_character, hint_for_message, name_of, remedy};
pub use text::{count, join_truncated, shell_quote, to_hex, truncate, truncate_bytes, truncate_chars, truncate_list};
