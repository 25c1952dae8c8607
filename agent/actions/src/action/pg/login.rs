//! How a server logs in at its upstream, as libpq reads it.
//!
//! The step names the upstream and the role. All other options belong to the site: encryption, certificates, timeouts.
//! They come from the server's own `primary_conninfo`. A primary can have one too, and does not use it.

use baton_model::{action::pg::Upstream, outcome::Fault};

use super::{follow::own_files, upstream::run};
use crate::{action::Context, host::postmaster::Server, secrets::Secret};

/// The server's setting.
const SETTING: &str = "primary_conninfo";
/// What the step decides, and what only chooses between several hosts.
const OF_THE_STEP: [&str; 9] = [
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
/// Everybody on a host can read a program's arguments, so these are never among them.
const SECRETS: [&str; 5] = ["password", "sslpassword", "scram_client_key", "scram_server_key", "oauth_client_secret"];
/// Unless the site has another one. Without it a lost host is waited for until TCP gives up.
const CONNECT_TIMEOUT: (&str, &str) = ("connect_timeout", "5");

/// A parameter of a connection string and its value. If one is there twice, the last counts.
type Parameter = (String, String);

/// A connection to an upstream.
pub(super) struct Login<'a> {
    pub upstream: &'a Upstream,
    password: Option<Secret>,
    options: Vec<Parameter>,
    /// Whether the site has given no options.
    pub is_bare: bool,
}

impl<'a> Login<'a> {
    /// Reads the options that the server has now. A task does this before it changes them.
    pub async fn of(server: &Server, upstream: &'a Upstream, context: &Context) -> Result<Self, Fault> {
        let given = context.password(upstream.password.as_ref()).await?;
        let own = own(server, context).await.unwrap_or_else(|fault| {
            context.output().line(format!("{SETTING} of {} cannot be read: {}", server.name, fault.message));
            String::new()
        });
        let own = parsed(&own).unwrap_or_else(|| {
            context.output().line(format!("{SETTING} of {} is no connection string, and is replaced", server.name));
            Vec::new()
        });
        for (name, value) in own.iter().filter(|(name, _)| SECRETS.contains(&name.as_str())) {
            context.redactor().remember(name, &Secret::new(value.clone()));
        }
        Ok(Self::new(upstream, given, own))
    }

    fn new(upstream: &'a Upstream, given: Option<Secret>, own: Vec<Parameter>) -> Self {
        // A password belongs to its role.
        let is_same_role = value_of(&own, "user") == Some(upstream.user.as_str());
        let kept = value_of(&own, "password").filter(|_| is_same_role);
        let password = given.or_else(|| kept.map(|password| Secret::new(password.to_owned())));
        let is_bare = own.is_empty();
        let mut options: Vec<Parameter> =
            own.into_iter().filter(|(name, _)| !OF_THE_STEP.contains(&name.as_str())).collect();
        let (name, seconds) = CONNECT_TIMEOUT;
        if value_of(&options, name).is_none() {
            options.push((name.to_owned(), seconds.to_owned()));
        }
        Self { upstream, password, options, is_bare }
    }

    /// The server's new `primary_conninfo`, with its secrets. `name` is what the upstream calls it.
    pub fn setting(&self, name: &str) -> String {
        let password = self.password.iter().map(|password| written("password", password.expose()));
        let options = self.options.iter().map(|(name, value)| written(name, value));
        self.connection(password.chain(options), &format!("application_name={name}"))
    }

    /// The same connection as an argument of a program, which connects to a database of its own.
    pub fn argument(&self, more: &str) -> String {
        let is_for_it = |(name, _): &&Parameter| name != "dbname" && !SECRETS.contains(&name.as_str());
        let options = self.options.iter().filter(is_for_it);
        self.connection(options.map(|(name, value)| written(name, value)), more)
    }

    /// What a program needs besides its arguments.
    pub fn environment(&self) -> Vec<(String, Secret)> {
        self.password.iter().map(|password| ("PGPASSWORD".to_owned(), password.clone())).collect()
    }

    fn connection(&self, options: impl Iterator<Item = String>, more: &str) -> String {
        let Upstream { host, port, user, .. } = self.upstream;
        let place = [written("host", host), format!("port={port}"), written("user", user)];
        place.into_iter().chain(options).chain([more.to_owned()]).collect::<Vec<_>>().join(" ")
    }
}

/// The server's own connection string; empty if it has none. People write it into files that `postgresql.conf` includes,
/// and only PostgreSQL finds all of those.
async fn own(server: &Server, context: &Context) -> Result<String, Fault> {
    let written = server.written(SETTING);
    // A rewind that broke off has left the upstream's settings, or an empty one.
    let is_left = server.rewinding().exists() || written.as_ref().is_some_and(String::is_empty);
    let kept = own_files(context).filter(|_| is_left).and_then(|kept| Server::written_in(&kept, SETTING));
    if let Some(written) = kept.or(written) {
        return Ok(written);
    }
    let file = server.configuration();
    let folder = file.as_ref().and_then(|file| file.parent()).unwrap_or(&server.data);
    // Not as an argument: the probe of a component finds a running server by the folder among its arguments.
    let place = ("PGDATA".to_owned(), Secret::new(folder.display().to_string()));
    let arguments = ["postgres", "-C", SETTING].map(str::to_owned);
    let said = run(server, arguments.into(), vec![place], context).await?;
    Ok(said.trim_end_matches('\n').to_owned())
}

/// The name by which a standby with this connection string follows.
pub(super) fn name_in(conninfo: &str) -> Option<String> {
    value_of(&parsed(conninfo)?, "application_name").map(str::to_owned)
}

/// The name that a primary shows for a standby with these settings.
pub(super) fn standby_name(conninfo: &str, cluster_name: &str) -> String {
    let fallback = if cluster_name.is_empty() { "walreceiver" } else { cluster_name };
    name_in(conninfo).filter(|name| !name.is_empty()).unwrap_or_else(|| fallback.to_owned())
}

fn value_of<'a>(parameters: &'a [Parameter], name: &str) -> Option<&'a str> {
    parameters.iter().rev().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
}

fn written(name: &str, value: &str) -> String {
    format!("{name}='{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
}

/// The parameters of a connection string, in both forms that libpq reads; `None` if it is neither. The hosts of a URI are
/// left out.
fn parsed(text: &str) -> Option<Vec<Parameter>> {
    let address = ["postgresql://", "postgres://"].into_iter().find_map(|scheme| text.strip_prefix(scheme));
    address.map_or_else(|| of_words(text), of_uri)
}

/// `host=a password = 'it\'s'`
fn of_words(text: &str) -> Option<Vec<Parameter>> {
    let (mut found, mut rest) = (Vec::new(), text.trim_start());
    while !rest.is_empty() {
        let (name, behind) = rest.split_once('=')?;
        let name = name.trim_end();
        if name.is_empty() || name.contains(char::is_whitespace) {
            return None;
        }
        let (value, next) = first_value(behind.trim_start())?;
        found.push((name.to_owned(), value));
        rest = next.trim_start();
    }
    Some(found)
}

/// The value at the beginning of the text, and what is behind it.
fn first_value(text: &str) -> Option<(String, &str)> {
    let quoted = text.strip_prefix('\'');
    let text = quoted.unwrap_or(text);
    let (mut value, mut signs) = (String::new(), text.char_indices());
    while let Some((at, sign)) = signs.next() {
        match sign {
            '\\' => value.extend(signs.next().map(|(_, sign)| sign)),
            '\'' if quoted.is_some() => return Some((value, &text[at + 1..])),
            _ if quoted.is_none() && sign.is_whitespace() => return Some((value, &text[at..])),
            _ => value.push(sign),
        }
    }
    quoted.is_none().then_some((value, ""))
}

/// `user:password@host:port/dbname?name=value&name=value`, without its scheme.
fn of_uri(text: &str) -> Option<Vec<Parameter>> {
    let login = text.split('/').next().and_then(|first| first.split_once('@')).map(|(login, _)| login);
    let rest = login.map_or(text, |login| &text[login.len() + 1..]);
    let (user, password) = login.unwrap_or_default().split_once(':').unwrap_or((login.unwrap_or_default(), ""));
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    let mut found = vec![("user", user), ("password", password)];
    found.extend(place.split_once('/').map(|(_, name)| ("dbname", name)));
    for part in query.split('&').filter(|part| !part.is_empty()) {
        // As JDBC writes it.
        found.push(if part == "ssl=true" { ("sslmode", "require") } else { part.split_once('=')? });
    }
    let given = found.into_iter().filter(|(_, value)| !value.is_empty());
    given.map(|(name, value)| Some((decoded(name)?, decoded(value)?))).collect()
}

/// The text without its percent signs.
fn decoded(text: &str) -> Option<String> {
    let (mut bytes, mut signs) = (Vec::with_capacity(text.len()), text.bytes());
    while let Some(byte) = signs.next() {
        let mut digit = || char::from(signs.next()?).to_digit(16);
        bytes.push(if byte == b'%' { u8::try_from(digit()? * 16 + digit()?).ok()? } else { byte });
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn upstream() -> Upstream {
        Upstream { host: "10.0.0.2".into(), port: 5433, user: "it's".into(), password: None }
    }

    fn moved(own: &str) -> String {
        let upstream = Upstream { user: "repl".to_owned(), ..upstream() };
        Login::new(&upstream, None, parsed(own).expect("a connection string")).setting("pg1")
    }

    #[test]
    fn a_connection_string_bears_every_password() {
        let upstream = upstream();
        let login = Login::new(&upstream, Some(Secret::new(r"a\b'c d".to_owned())), Vec::new());
        let told =
            r"host='10.0.0.2' port=5433 user='it\'s' password='a\\b\'c d' connect_timeout='5' application_name=pg1";
        assert_eq!(login.setting("pg1"), told);
        assert_eq!(value_of(&parsed(told).expect("its own form"), "password"), Some(r"a\b'c d"));
        assert_eq!(login.argument("dbname=x"), r"host='10.0.0.2' port=5433 user='it\'s' connect_timeout='5' dbname=x");
    }

    /// A pair with `verify-full` lost that check with its first move.
    #[test]
    fn a_move_changes_the_host_and_keeps_the_options() {
        let kept = "host='10.0.0.2' port=5433 user='repl' password='a b' sslmode='verify-full' sslrootcert='/etc/my ca' \
                    connect_timeout='2' application_name=pg1";
        let own = "host=pg2,pg3 hostaddr=10.0.0.9 port = 5432 user=repl password='a b' sslmode = verify-full \
                   sslrootcert=/etc/my\\ ca connect_timeout=2 target_session_attrs=read-write application_name=old";
        assert_eq!(moved(own), kept);
        assert_eq!(moved(kept), kept, "it does not grow");
        let uri =
            "postgresql://repl:a%20b@[::1]:5432,pg3/?sslmode=verify-full&sslrootcert=/etc/my%20ca&connect_timeout=2";
        assert_eq!(moved(uri), kept);
        assert!(!moved("user=other password=x").contains("password"), "it is the password of another role");
    }

    #[test]
    fn no_secret_is_an_argument_of_a_program() {
        let upstream = Upstream { user: "repl".to_owned(), ..upstream() };
        let own =
            parsed("user=repl password=one sslpassword=two sslkey=/k dbname=orders").expect("a connection string");
        let login = Login::new(&upstream, None, own);
        assert_eq!(
            login.argument("dbname=postgres"),
            "host='10.0.0.2' port=5433 user='repl' sslkey='/k' connect_timeout='5' dbname=postgres"
        );
        let environment = login.environment();
        assert!(matches!(&environment[..], [(name, password)] if name == "PGPASSWORD" && password.expose() == "one"));
        assert!(login.setting("pg1").contains("sslpassword='two'"));
    }

    #[test]
    fn what_libpq_refuses_is_no_connection_string() {
        for text in ["host", "host=a sslmode", "password='open", "a b=c", "postgres://h/?sslmode", "postgres://h/d%4"] {
            assert_eq!(parsed(text), None, "{text}");
        }
        assert_eq!(parsed("  "), Some(Vec::new()));
    }

    #[test]
    fn a_standby_is_known_by_the_name_in_its_connection_string() {
        let strings = [
            "user=repl application_name=pg2 host=10.0.0.1",
            "user='repl' application_name = 'pg2'",
            "postgres://repl@10.0.0.1/?application_name=pg2",
        ];
        for conninfo in strings {
            assert_eq!(name_in(conninfo).as_deref(), Some("pg2"), "{conninfo}");
        }
        assert_eq!((name_in("host=10.0.0.1 user=repl"), name_in("")), (None, None));
    }
}
