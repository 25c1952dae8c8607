//! Tests of the parsers against whole files, and checks of the repository itself.

mod arbitrary;
mod borders;
mod decoded;
mod error_codes;
mod files;
mod manifests;
mod notices;
mod pages;
mod retired_words;
mod shipped;
mod standby_names;
