//! Compares the TLS options of two servers' `primary_conninfo`, so that replication is as secure after a move as before.

use std::{collections::BTreeMap, fs, io, path::PathBuf};

use baton_agent_host::{action::ActionContext, system::files::remove_if_found};
use baton_model::outcome::Fault;
use baton_platform::atomic_file::{self, AtomicWriteOptions};
use serde_json::json;

/// libpq's options by name.
pub type TlsOptions = BTreeMap<String, String>;

/// Each option whose values have an order, with those that are stricter than libpq's default, in ascending order.
const RANKED_OPTIONS: [(&str, &[&str]); 4] = [
    ("sslmode", &["require", "verify-ca", "verify-full"]),
    ("channel_binding", &["require"]),
    ("gssencmode", &["require"]),
    ("ssl_min_protocol_version", &["TLSv1.3"]),
];
pub const FILE_OPTIONS: [&str; 5] = ["sslrootcert", "sslcrl", "sslcrldir", "sslcert", "sslkey"];
const OTHER_OPTIONS: [&str; 4] = ["sslsni", "sslcertmode", "sslnegotiation", "require_auth"];
const INHERITED_FILE: &str = "postgresql-tls.json";

/// Selects the TLS options from a connection string's parameters. None of them is a secret.
pub fn select(parameters: &[(String, String)]) -> TlsOptions {
    let is_tls_option = |name: &str| {
        RANKED_OPTIONS.iter().any(|(ranked, _)| *ranked == name)
            || FILE_OPTIONS.contains(&name)
            || OTHER_OPTIONS.contains(&name)
    };
    parameters.iter().filter(|(name, value)| is_tls_option(name) && !value.is_empty()).cloned().collect()
}

/// `None` is libpq's default, or weaker.
fn rank(options: &TlsOptions, name: &str, stricter: &[&str]) -> Option<usize> {
    let value = match (name, options.get(name).map(String::as_str), options.get("sslrootcert").map(String::as_str)) {
        // A root certificate implies these modes.
        ("sslmode", None, Some("system")) => "verify-full",
        ("sslmode", Some("require"), Some(_)) => "verify-ca",
        (_, value, _) => value?,
    };
    stricter.iter().position(|known| *known == value)
}

/// Returns the options that a server with `own` must add or replace to be as strict as `source`.
pub fn find_missing(own: &TlsOptions, source: &TlsOptions) -> TlsOptions {
    let raise = |(name, stricter): (&str, &[&str])| {
        let needed = rank(source, name, stricter).filter(|needed| Some(*needed) > rank(own, name, stricter))?;
        Some((name.to_owned(), stricter[needed].to_owned()))
    };
    let mut missing: TlsOptions = RANKED_OPTIONS.into_iter().filter_map(raise).collect();
    if missing.is_empty() {
        return missing;
    }

    for name in FILE_OPTIONS.into_iter().chain(OTHER_OPTIONS).filter(|name| !own.contains_key(*name)) {
        missing.extend(source.get(name).map(|value| (name.to_owned(), value.clone())));
    }
    missing
}

/// The agent keeps the options until `pg.follow` has written them, because the data directory may still be empty. That
/// may be in a later run, which catches up. A precheck ignores them: the user may have corrected the source since.
fn inherited_file(context: &ActionContext) -> Option<PathBuf> {
    context.task().filter(|task| !task.step.is_precheck())?;
    Some(context.group_directory()?.join(INHERITED_FILE))
}

fn file_fault(error: &dyn std::fmt::Display) -> Fault {
    let message = format!("cannot use {INHERITED_FILE} in the agent's state directory: {error}");
    Fault::new(btn::PG_TLS_NOT_INHERITED, message, "Check the agent's disk, then retry the step.")
}

pub fn save_inherited(options: &TlsOptions, context: &ActionContext) -> Result<(), Fault> {
    if options.is_empty() {
        return remove_inherited(context);
    }
    let file = inherited_file(context).ok_or_else(|| file_fault(&"the task has no directory"))?;
    atomic_file::write(&file, json!(options).to_string().as_bytes(), &AtomicWriteOptions::default())
        .map_err(|error| file_fault(&error))
}

pub fn remove_inherited(context: &ActionContext) -> Result<(), Fault> {
    inherited_file(context).map_or(Ok(()), |file| remove_if_found(&file)).map_err(|error| file_fault(&error))
}

/// Returns the options that `pg.inherit_tls` has saved.
pub fn load_inherited(context: &ActionContext) -> Result<TlsOptions, Fault> {
    match inherited_file(context).map(fs::read) {
        Some(Ok(saved)) => serde_json::from_slice(&saved).map_err(|error| file_fault(&error)),
        Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => Err(file_fault(&error)),
        Some(Err(_)) | None => Ok(TlsOptions::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(text: &str) -> TlsOptions {
        let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
        select(&Vec::from_iter(pairs.map(|(name, value)| (name.to_owned(), value.to_owned()))))
    }

    #[test]
    fn server_inherits_only_stricter_options() {
        let verified = "sslmode=verify-full sslrootcert=/ca";
        for (own, source, expected) in [
            ("", verified, verified),
            ("sslmode=prefer channel_binding=prefer", verified, verified),
            ("sslmode=require sslrootcert=/own", verified, "sslmode=verify-full"),
            ("sslmode=require", "sslmode=require sslrootcert=/ca", "sslmode=verify-ca sslrootcert=/ca"),
            ("", "sslrootcert=system", "sslmode=verify-full sslrootcert=system"),
            (verified, "sslmode=require channel_binding=require", "channel_binding=require"),
            ("sslmode=verify-full", "sslmode=verify-full sslcert=/other", ""),
            ("", "sslmode=prefer sslsni=1 ssl_min_protocol_version=TLSv1.2", ""),
        ] {
            assert_eq!(find_missing(&options(own), &options(source)), options(expected), "{own} from {source}");
        }
    }

    #[test]
    fn secrets_are_not_among_the_tls_options() {
        assert_eq!(Vec::from_iter(options("password=a sslpassword=b host=c sslkey=/d").into_keys()), ["sslkey"]);
    }
}
