//! Builds the libpq connection string (`primary_conninfo`) with which a standby connects to its upstream server.
//!
//! The runbook step supplies the upstream's address and the replication user. All other options, such as TLS settings
//! and timeouts, are copied from the server's existing `primary_conninfo`. A primary may have that setting too,
//! although it does not use it. `pg.inherit_tls` adds the TLS options that it lacks.

use std::{
    fs,
    path::{Path, PathBuf},
};

use baton_agent_host::{action::ActionContext, secrets::Secret, system::ownership};
use baton_model::{action::pg::PgUpstream, outcome::Fault};
use percent_encoding::percent_decode_str;

use super::{
    program::read_configured_value,
    saved_files_directory,
    tls_options::{self, TlsOptions},
};
use crate::postmaster::LocalPgServer;

const PRIMARY_CONNINFO: &str = "primary_conninfo";
/// Connection parameters that are not copied from the existing `primary_conninfo`. Some are supplied by the runbook
/// step. The others matter only if the string lists several hosts.
const OVERRIDDEN_PARAMETERS: [&str; 9] = [
    "host",
    "hostaddr",
    "port",
    "user",
    "password",
    "application_name",
    "replication",
    "target_session_attrs",
    "load_balance_hosts",
];
/// Connection parameters that hold secrets. They are never passed as command-line arguments, which every user on the
/// host can read.
const SECRET_PARAMETERS: [&str; 5] =
    ["password", "sslpassword", "scram_client_key", "scram_server_key", "oauth_client_secret"];
/// The connect timeout used if the existing connection string has none. Without it, connecting to a dead host blocks
/// until the TCP timeout.
const CONNECT_TIMEOUT: (&str, &str) = ("connect_timeout", "5");
/// Defaults that end a client program's dead connection after a minute, instead of the kernel's two hours. A standby
/// has `wal_receiver_timeout` for that. The newest of them, `tcp_user_timeout`, came with libpq 12.
const KEEPALIVES: [(&str, &str); 4] = [
    ("keepalives_idle", "30"),
    ("keepalives_interval", "10"),
    ("keepalives_count", "3"),
    ("tcp_user_timeout", "60000"),
];

/// A connection string key and its value. For duplicate keys the last one wins.
type ConninfoParameter = (String, String);

/// Connection parameters for an upstream server.
pub struct UpstreamConninfo<'a> {
    pub upstream: &'a PgUpstream,
    password: Option<Secret>,
    /// The file from which the standby reads `password`.
    passfile: PathBuf,
    /// Baton's passfile that the existing `primary_conninfo` names. It may be in another place than `passfile`.
    passfile_in_use: Option<PathBuf>,
    options: Vec<ConninfoParameter>,
}

impl<'a> UpstreamConninfo<'a> {
    /// Reads the server's current connection options. Call this before the task changes them.
    pub async fn load(
        server: &LocalPgServer,
        upstream: &'a PgUpstream,
        context: &ActionContext,
    ) -> Result<Self, Fault> {
        let explicit = context.password(upstream.password.as_ref()).await?;
        let existing = read_primary_conninfo(server, context).await.unwrap_or_else(|fault| {
            context.output().line(format!("cannot read {PRIMARY_CONNINFO} of {}: {}", server.name, fault.message));
            String::new()
        });
        let existing = parse_conninfo(&existing).unwrap_or_else(|| {
            context.output().line(format!(
                "{PRIMARY_CONNINFO} of {} is not a valid connection string and will be replaced",
                server.name
            ));
            Vec::new()
        });
        for (name, value) in existing.iter().filter(|(name, _)| SECRET_PARAMETERS.contains(&name.as_str())) {
            context.redactor().remember(name, &Secret::new(value.clone()));
        }

        let named = parameter_value(&existing, "passfile").map(PathBuf::from);
        let passfile_in_use = named.filter(|path| server.passfile_locations().contains(path));
        let mut conninfo = Self { passfile_in_use, ..Self::new(upstream, explicit, existing, server.passfile()) };
        conninfo.inherit_tls(&tls_options::load_inherited(context)?);
        Ok(conninfo)
    }

    /// Makes the options as strict as `source`. Returns those that it has taken over.
    pub fn inherit_tls(&mut self, source: &TlsOptions) -> TlsOptions {
        let missing = tls_options::find_missing(&tls_options::select(&self.options), source);
        self.options.retain(|(name, _)| !missing.contains_key(name));
        self.options.extend(missing.clone());
        missing
    }

    fn new(
        upstream: &'a PgUpstream,
        explicit: Option<Secret>,
        existing: Vec<ConninfoParameter>,
        passfile: PathBuf,
    ) -> Self {
        // Reuse the existing password only if the new connection uses the same PostgreSQL user.
        let is_same_role = parameter_value(&existing, "user") == Some(upstream.user.as_str());
        let saved = parameter_value(&existing, "password").filter(|_| is_same_role);
        let password = explicit.or_else(|| saved.map(|password| Secret::new(password.to_owned())));
        let mut options: Vec<ConninfoParameter> =
            existing.into_iter().filter(|(name, _)| !OVERRIDDEN_PARAMETERS.contains(&name.as_str())).collect();
        options.retain(|(name, _)| name != "passfile" || password.is_none());
        let (name, seconds) = CONNECT_TIMEOUT;
        if parameter_value(&options, name).is_none() {
            options.push((name.to_owned(), seconds.to_owned()));
        }
        Self { upstream, password, passfile, passfile_in_use: None, options }
    }

    /// The new `primary_conninfo`, which needs [`Self::write_passfile`]. `name` is the standby's `application_name`.
    pub fn format_primary_conninfo(&self, name: &str) -> String {
        let password = self.password.iter().map(|_| format_parameter("passfile", &self.passfile.to_string_lossy()));
        let options = self.options.iter().map(|(name, value)| format_parameter(name, value));
        self.format_conninfo(password.chain(options), &format!("application_name={name}"))
    }

    pub fn is_passfile_current(&self) -> bool {
        self.supplies_password(self.passfile_in_use.as_ref().unwrap_or(&self.passfile))
    }

    /// libpq ignores a passfile that other users can access.
    fn supplies_password(&self, passfile: &Path) -> bool {
        let is_private = || passfile.metadata().is_ok_and(|metadata| ownership::mode(&metadata) & 0o077 == 0);
        let expected = self.password.as_ref().map(|password| format_passfile(&self.upstream.user, password.expose()));
        expected.is_none_or(|expected| is_private() && fs::read_to_string(passfile).is_ok_and(|text| text == expected))
    }

    /// The WAL receiver reads the file each time it connects.
    pub fn write_passfile(&self, server: &LocalPgServer) -> Result<(), Fault> {
        let outdated = self.password.as_ref().filter(|_| !self.supplies_password(&self.passfile));
        outdated.map_or(Ok(()), |password| write_passfile(server, &self.upstream.user, password.expose()))
    }

    /// The connection string for a client program's command line, without secrets or `dbname`.
    pub fn format_argument(&self, extra: &str) -> String {
        let is_safe_argument =
            |(name, _): &&ConninfoParameter| name != "dbname" && !SECRET_PARAMETERS.contains(&name.as_str());
        let options = self.options.iter().filter(is_safe_argument).map(|(name, value)| format_parameter(name, value));
        let defaults = KEEPALIVES.into_iter().filter(|(name, _)| parameter_value(&self.options, name).is_none());
        self.format_conninfo(options.chain(defaults.map(|(name, value)| format_parameter(name, value))), extra)
    }

    /// Environment variables that pass the password to a client program.
    pub fn environment(&self) -> Vec<(String, Secret)> {
        self.password.iter().map(|password| ("PGPASSWORD".to_owned(), password.clone())).collect()
    }

    fn format_conninfo(&self, options: impl Iterator<Item = String>, extra: &str) -> String {
        let PgUpstream { host, port, user, .. } = self.upstream;
        let location = [format_parameter("host", host), format!("port={port}"), format_parameter("user", user)];
        location.into_iter().chain(options).chain([extra.to_owned()]).collect::<Vec<_>>().join(" ")
    }
}

/// Returns the server's current `primary_conninfo`, or an empty string.
async fn read_primary_conninfo(server: &LocalPgServer, context: &ActionContext) -> Result<String, Fault> {
    let written = server.auto_conf_value(PRIMARY_CONNINFO);
    // After an interrupted `pg_rewind`, `primary_conninfo` is either empty or copied from the upstream server. In that
    // case, use the value that was saved before the rewind.
    let is_rewind_leftover = server.rewind_marker_path().exists() || written.as_ref().is_some_and(String::is_empty);
    let saved = saved_files_directory(context)
        .filter(|_| is_rewind_leftover)
        .and_then(|saved| LocalPgServer::auto_conf_value_in(&saved, PRIMARY_CONNINFO));
    if let Some(written) = saved.or(written) {
        // `replica.stop_replication` clears the setting.
        return Ok(server.saved_primary_conninfo().filter(|_| written.is_empty()).unwrap_or(written));
    }
    read_configured_value(server, PRIMARY_CONNINFO, context).await
}

/// Returns the TLS options in the server's `primary_conninfo`, or `None` if it has no valid one.
pub async fn read_tls_options(server: &LocalPgServer, context: &ActionContext) -> Result<Option<TlsOptions>, Fault> {
    let parameters = parse_conninfo(&read_primary_conninfo(server, context).await?);
    Ok(parameters.filter(|parameters| !parameters.is_empty()).as_deref().map(tls_options::select))
}

fn format_passfile(user: &str, password: &str) -> String {
    let [user, password] = [user, password].map(|field| field.replace('\\', "\\\\").replace(':', "\\:"));
    format!("*:*:*:{user}:{password}\n")
}

fn write_passfile(server: &LocalPgServer, user: &str, password: &str) -> Result<(), Fault> {
    if password.contains(['\n', '\r']) {
        let message = format!("the password of {user} contains a line break, which a passfile cannot hold");
        return Err(Fault::new(btn::INVALID_PARAMS, message, "Choose another password."));
    }
    let written = server.write_passfile(&format_passfile(user, password));
    written.map_err(|error| server.file_access_fault(&error))
}

/// Returns a user's own connection string with its password, if it has one, moved into the passfile.
pub fn move_password_to_passfile(server: &LocalPgServer, conninfo: &str) -> Result<String, Fault> {
    let mut parameters = parse_conninfo(conninfo).unwrap_or_default();
    let Some(password) = parameter_value(&parameters, "password") else { return Ok(conninfo.to_owned()) };
    write_passfile(server, parameter_value(&parameters, "user").unwrap_or("*"), password)?;
    parameters.retain(|(name, _)| name != "password");
    parameters.push(("passfile".to_owned(), server.passfile().display().to_string()));
    let location = uri_hosts(conninfo).filter(|hosts| !hosts.is_empty()).map(parse_uri_hosts).into_iter().flatten();
    Ok(Vec::from_iter(location.chain(parameters).map(|(name, value)| format_parameter(&name, &value))).join(" "))
}

/// Converts the authority of a URI, such as `[::1]:5433,pg2`, into the parameters `host` and `port`.
fn parse_uri_hosts(authority: &str) -> [ConninfoParameter; 2] {
    let endpoints = authority.split(',').map(|endpoint| {
        let (host, port) = endpoint.rsplit_once(':').filter(|_| !endpoint.ends_with(']')).unwrap_or((endpoint, ""));
        (host.trim_matches(['[', ']']), port)
    });
    let (hosts, ports): (Vec<&str>, Vec<&str>) = endpoints.unzip();
    [("host".to_owned(), hosts.join(",")), ("port".to_owned(), ports.join(","))]
}

/// Returns the `application_name` in a connection string.
pub fn application_name(conninfo: &str) -> Option<String> {
    conninfo_value(conninfo, "application_name")
}

/// Returns the hosts and ports in the authority of a connection URI, or `None` for the key/value form.
pub fn uri_hosts(conninfo: &str) -> Option<&str> {
    let address = ["postgresql://", "postgres://"].into_iter().find_map(|scheme| conninfo.strip_prefix(scheme))?;
    address.split('/').next()?.rsplit('@').next()?.split('?').next()
}

/// Returns one parameter of a connection string.
pub fn conninfo_value(conninfo: &str, name: &str) -> Option<String> {
    parameter_value(&parse_conninfo(conninfo)?, name).map(str::to_owned)
}

/// Returns the name under which the primary lists a standby: the `application_name` in `conninfo`, else `cluster_name`,
/// else `walreceiver`.
pub fn standby_name(conninfo: &str, cluster_name: &str) -> String {
    let fallback = if cluster_name.is_empty() { "walreceiver" } else { cluster_name };
    application_name(conninfo).filter(|name| !name.is_empty()).unwrap_or_else(|| fallback.to_owned())
}

fn parameter_value<'a>(parameters: &'a [ConninfoParameter], name: &str) -> Option<&'a str> {
    parameters.iter().rev().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
}

pub(super) fn format_parameter(name: &str, value: &str) -> String {
    format!("{name}='{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
}

/// Parses a libpq connection string in key/value or URI form, or returns `None`. Hosts in a URI are skipped.
fn parse_conninfo(text: &str) -> Option<Vec<ConninfoParameter>> {
    let address = ["postgresql://", "postgres://"].into_iter().find_map(|scheme| text.strip_prefix(scheme));
    address.map_or_else(|| parse_key_value_form(text), parse_uri_form)
}

/// Parses a connection string in key/value form, such as `host=a password = 'it\'s'`.
fn parse_key_value_form(text: &str) -> Option<Vec<ConninfoParameter>> {
    let (mut found, mut rest) = (Vec::new(), text.trim_start());
    while !rest.is_empty() {
        let (name, after) = rest.split_once('=')?;
        let name = name.trim_end();
        if name.is_empty() || name.contains(char::is_whitespace) {
            return None;
        }
        let (value, next) = first_value(after.trim_start())?;
        found.push((name.to_owned(), value));
        rest = next.trim_start();
    }
    Some(found)
}

/// Splits off the value at the start of the text, and returns it with the remainder.
fn first_value(text: &str) -> Option<(String, &str)> {
    let quoted = text.strip_prefix('\'');
    let text = quoted.unwrap_or(text);
    let (mut value, mut chars) = (String::new(), text.char_indices());
    while let Some((at, character)) = chars.next() {
        match character {
            '\\' => value.extend(chars.next().map(|(_, character)| character)),
            '\'' if quoted.is_some() => return Some((value, &text[at + 1..])),
            _ if quoted.is_none() && character.is_whitespace() => return Some((value, &text[at..])),
            _ => value.push(character),
        }
    }
    quoted.is_none().then_some((value, ""))
}

/// Parses a connection URI without its scheme: `user:password@host:port/dbname?name=value&name=value`.
fn parse_uri_form(text: &str) -> Option<Vec<ConninfoParameter>> {
    let login = text.split('/').next().and_then(|first| first.split_once('@')).map(|(login, _)| login);
    let rest = login.map_or(text, |login| &text[login.len() + 1..]);
    let (user, password) = login.unwrap_or_default().split_once(':').unwrap_or((login.unwrap_or_default(), ""));
    let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
    let mut found = vec![("user", user), ("password", password)];
    found.extend(location.split_once('/').map(|(_, name)| ("dbname", name)));
    for part in query.split('&').filter(|part| !part.is_empty()) {
        // `ssl=true` is the JDBC spelling of `sslmode=require`.
        found.push(if part == "ssl=true" { ("sslmode", "require") } else { part.split_once('=')? });
    }
    let explicit = found.into_iter().filter(|(_, value)| !value.is_empty());
    explicit.map(|(name, value)| Some((decode_uri_part(name)?, decode_uri_part(value)?))).collect()
}

/// Decodes a part of a URI. Like libpq, it refuses a `%` without two hexadecimal digits.
fn decode_uri_part(text: &str) -> Option<String> {
    let decoded = percent_decode_str(text).decode_utf8().ok()?;
    // Each valid escape shortens the text by two bytes, and an invalid one is kept.
    let is_valid = decoded.len() + 2 * text.matches('%').count() == text.len();
    is_valid.then(|| decoded.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn upstream() -> PgUpstream {
        PgUpstream { host: "10.0.0.2".into(), port: 5433, user: "it's".into(), password: None }
    }

    fn conninfo_after_switchover(existing: &str) -> String {
        let upstream = PgUpstream { user: "repl".to_owned(), ..upstream() };
        UpstreamConninfo::new(&upstream, None, parse_conninfo(existing).expect("a connection string"), "/p".into())
            .format_primary_conninfo("pg1")
    }

    #[test]
    fn uri_part_with_invalid_escape_is_refused() {
        assert_eq!(decode_uri_part("a+%2540%c3%A9é").as_deref(), Some("a+%40éé"));
        for text in ["%", "a%4", "%zz", "%+1", "%%41", "%ff"] {
            assert_eq!(decode_uri_part(text), None, "{text}");
        }
    }

    #[test]
    fn password_is_escaped_in_passfile_and_absent_from_conninfo() {
        let upstream = upstream();
        let login =
            UpstreamConninfo::new(&upstream, Some(Secret::new("x".to_owned())), Vec::new(), "/my data/p".into());
        let expected =
            r"host='10.0.0.2' port=5433 user='it\'s' passfile='/my data/p' connect_timeout='5' application_name=pg1";
        assert_eq!(login.format_primary_conninfo("pg1"), expected);
        assert_eq!(format_passfile("repl", r"a\b:c d"), "*:*:*:repl:a\\\\b\\:c d\n");
        assert_eq!(
            login.format_argument("dbname=x"),
            "host='10.0.0.2' port=5433 user='it\\'s' connect_timeout='5' keepalives_idle='30' \
             keepalives_interval='10' keepalives_count='3' tcp_user_timeout='60000' dbname=x"
        );
    }

    /// Regression test: a primary and standby configured with `sslmode=verify-full` lost that option on their first
    /// switchover.
    #[test]
    fn switchover_changes_conninfo_host_and_keeps_options() {
        let saved = "host='10.0.0.2' port=5433 user='repl' passfile='/p' sslmode='verify-full' sslrootcert='/etc/my ca' \
                    connect_timeout='2' application_name=pg1";
        let existing = "host=pg2,pg3 hostaddr=10.0.0.9 port = 5432 user=repl password='a b' sslmode = verify-full \
                   sslrootcert=/etc/my\\ ca connect_timeout=2 target_session_attrs=read-write application_name=old";
        assert_eq!(conninfo_after_switchover(existing), saved);
        assert_eq!(conninfo_after_switchover(saved), saved, "rewriting is idempotent");
        let uri =
            "postgresql://repl:a%20b@[::1]:5432,pg3/?sslmode=verify-full&sslrootcert=/etc/my%20ca&connect_timeout=2";
        assert_eq!(conninfo_after_switchover(uri), saved);
        assert!(
            !conninfo_after_switchover("user=other password=x").contains("pass"),
            "the password belongs to another role"
        );
    }

    #[test]
    fn conninfo_secrets_never_appear_in_command_arguments() {
        let upstream = PgUpstream { user: "repl".to_owned(), ..upstream() };
        let existing =
            parse_conninfo("user=repl password=one sslpassword=two sslkey=/k dbname=orders keepalives_idle=7")
                .expect("a connection string");
        let login = UpstreamConninfo::new(&upstream, None, existing, "/p".into());
        assert_eq!(
            login.format_argument("dbname=postgres"),
            "host='10.0.0.2' port=5433 user='repl' sslkey='/k' keepalives_idle='7' connect_timeout='5' \
             keepalives_interval='10' keepalives_count='3' tcp_user_timeout='60000' dbname=postgres"
        );
        let environment = login.environment();
        assert!(matches!(&environment[..], [(name, password)] if name == "PGPASSWORD" && password.expose() == "one"));
        assert!(login.format_primary_conninfo("pg1").contains("sslpassword='two'"));
    }

    #[test]
    fn uri_authority_becomes_host_and_port_lists() {
        let values = parse_uri_hosts("[::1]:5433,[::2],pg3:5434").map(|(_, value)| value);
        assert_eq!(values, ["::1,::2,pg3", "5433,,5434"]);
    }

    #[test]
    fn malformed_connection_strings_are_rejected() {
        for text in ["host", "host=a sslmode", "password='open", "a b=c", "postgres://h/?sslmode", "postgres://h/d%4"] {
            assert_eq!(parse_conninfo(text), None, "{text}");
        }
        assert_eq!(parse_conninfo("  "), Some(Vec::new()));
    }

    #[test]
    fn standby_name_is_parsed_from_application_name() {
        let strings = [
            "user=repl application_name=pg2 host=10.0.0.1",
            "user='repl' application_name = 'pg2'",
            "postgres://repl@10.0.0.1/?application_name=pg2",
        ];
        for conninfo in strings {
            assert_eq!(application_name(conninfo).as_deref(), Some("pg2"), "{conninfo}");
        }
        assert_eq!((application_name("host=10.0.0.1 user=repl"), application_name("")), (None, None));
    }
}
