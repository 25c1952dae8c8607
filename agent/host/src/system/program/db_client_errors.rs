//! Classifies the error output of database client programs: no server is listening, the login was refused, or the
//! server is busy.
//!
//! Baton uses this to confirm that a database server has stopped, but only if the group file defines no check for that.
//! Exit codes are not enough. A client usually exits with the same code whether its login was refused or the server is
//! down, and some clients exit with 0.
//!
//! The clients' own messages are in English, because they run with `LANG=C.UTF-8`. Messages from the server may be in
//! another language, for example because of PostgreSQL's `lc_messages` setting.

use std::fs;

use super::ProgramOutput;
use crate::system::addresses;

/// Login rejection messages of MariaDB, MySQL, Oracle, PostgreSQL, Redis, MongoDB and SQL Server, in lower case.
const LOGIN_REJECTED_PATTERNS: &[&str] = &[
    // The SQL state of a refused login in MariaDB and MySQL, the same in every language.
    "(28000)",
    "access denied for user",
    "account is locked",
    "authentication failed",
    "authentication required",
    "certificate verify failed",
    "insecure transport",
    "is blocked because of",
    "is not allowed to connect",
    "is running in protected mode",
    "login failed for user",
    "logon denied",
    "no password supplied",
    "noauth ",
    "noperm ",
    "not authorized on",
    "ora-28000",
    "ora-28001",
    "password has expired",
    // PostgreSQL names this file, in every language, when it has no entry for the client or rejects the client.
    "pg_hba.conf",
    "requires authentication",
    "ssl error",
    "ssl was required",
    "wrongpass ",
    // Fragments of PostgreSQL's authentication error in German, French and Spanish. Each fragment ends before the first
    // non-ASCII character, whose encoding may vary.
    "-authentifizierung f",
    "authentification par mot de passe",
    "authentification peer",
    "la autentificaci",
];

/// Messages that mean that the server is up but is not executing commands. `redis-cli` exits with 0 after these unless
/// it is run with `-e`.
const SERVER_BUSY_PATTERNS: &[&str] = &[
    "err max number of clients reached",
    "err unknown command",
    "is busy running a script",
    "is loading the dataset in memory",
];

/// The errno that MariaDB and MySQL clients append to "can't connect to": ENOENT or ECONNREFUSED, sometimes followed by
/// its text.
const NO_LISTENER_ERRNOS: &[&str] = &["(2)", "(2 ", "(111)"];
/// The errno EINPROGRESS, as it appears in an error of MariaDB's client. The client prints it whenever it could not
/// connect immediately, even if there is no route to the host.
const IN_PROGRESS_ERRNO: &str = "(115";

/// Whether the server is up and rejected the client.
pub fn was_refused(result: &ProgramOutput) -> bool {
    has_any(&lowercase_output(result), LOGIN_REJECTED_PATTERNS)
}

/// Whether the server is up but did not execute the client's command.
pub fn was_not_executed(result: &ProgramOutput) -> bool {
    let output = lowercase_output(result);
    has_any(&output, LOGIN_REJECTED_PATTERNS) || has_any(&output, SERVER_BUSY_PATTERNS)
}

/// Whether no server listens where the client tried to connect.
pub async fn found_no_listener(result: &ProgramOutput) -> bool {
    let output = lowercase_output(result);
    if has_socket_listener(&output) {
        return false;
    }
    match pending_connect_host(&output) {
        // MariaDB's client reported EINPROGRESS, which means either that there is no route to the host or that no
        // server is listening. If the host is this machine, there is always a route, so no server is listening.
        Some(host) => addresses::resolves_to_this_host(host, 3306).await.unwrap_or(false),
        None => reports_no_listener(&output),
    }
}

fn reports_no_listener(output: &str) -> bool {
    const PATTERNS: &[&str] = &["connection refused", "econnrefused", "no such file or directory"];
    // A host name may have two addresses. If the server answered on either one, it is running, even though the other
    // address refused the connection.
    let is_answer = |line: &str| has_any(line, &["connection to server", "fatal:"]) && !has_any(line, PATTERNS);
    if output.lines().any(is_answer) {
        return false;
    }
    let is_mysqls = output.contains("can't connect to") && has_any(output, NO_LISTENER_ERRNOS);
    // psql reports a missing socket file if no local server is running.
    let is_psqls = output.contains("is the server running locally") && output.contains("no such file or directory");
    // `pg_ctl` prints this when asked to stop a server that is not running. Debian's wrapper prints "cluster is not
    // running." instead.
    let is_pg_ctls = output.contains("pid file") && output.contains("is server running?");
    is_mysqls
        || is_psqls
        || is_pg_ctls
        || has_any(output, &["connection refused", "econnrefused", "cluster is not running."])
}

/// Returns the host that MariaDB's client was still connecting to.
fn pending_connect_host(output: &str) -> Option<&str> {
    let line = output.lines().find(|line| line.contains("can't connect to") && line.contains(IN_PROGRESS_ERRNO))?;
    Some(line.split_once("server on '").and_then(|(_, rest)| rest.split('\'').next()).unwrap_or_default())
}

/// Whether the client's output names a Unix socket on which a server is still listening. A client can fail to reach a
/// running server if a cleanup of /tmp deleted the socket file.
fn has_socket_listener(output: &str) -> bool {
    /// The value of the Flags column in `/proc/net/unix` for a listening socket.
    const LISTENS: &str = "00010000";
    // If `/proc/net/unix` cannot be read, assume that a server is listening.
    let Ok(sockets) = fs::read("/proc/net/unix") else { return true };
    String::from_utf8_lossy(&sockets).lines().any(|line| {
        let mut fields = line.split_ascii_whitespace();
        let listens = fields.nth(3) == Some(LISTENS);
        let path = fields.nth(3).filter(|path| listens && path.starts_with('/'));
        path.is_some_and(|path| output.contains(&path.to_lowercase()))
    })
}

fn has_any(text: &str, patterns: &[&str]) -> bool {
    patterns.iter().any(|patterns| text.contains(patterns))
}

fn lowercase_output(result: &ProgramOutput) -> String {
    [&result.stdout, &result.stderr].map(|output| String::from_utf8_lossy(output).to_lowercase()).join("\n")
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    /// The sample messages for a server that is not running were copied from real clients on Debian 12.
    #[test]
    fn client_output_distinguishes_rejected_login_from_stopped_server() {
        let refused = [
            (
                "NOAUTH Authentication required.\n",
                "AUTH failed: WRONGPASS invalid username-password pair or user is disabled.\n",
            ),
            ("DENIED Redis is running in protected mode because protected mode is enabled\n", ""),
            ("", "ERROR 1045 (28000): Access denied for user 'baton'@'db1' (using password: YES)\n"),
            ("", "ERROR 1045 (28000): Zugriff verweigert für Benutzer 'baton'@'db1' (verwendetes Passwort: ja)\n"),
            ("", "ERROR 1130 (HY000): Host 'db1' is not allowed to connect to this MariaDB server\n"),
            ("", "ERROR 1129 (HY000): Host 'db1' is blocked because of many connection errors\n"),
            (
                "",
                "psql: error: connection to server at \"db1\", port 5432 failed: FATAL:  password authentication failed for user \"u\"\n",
            ),
            (
                "",
                "psql: error: connection to server at \"db1\", port 5432 failed: FATAL:  Passwort-Authentifizierung für Benutzer »u« fehlgeschlagen\n",
            ),
            // Nothing listens on the first address. The server on the second one answers and refuses the login.
            (
                "",
                "psql: error: connection to server at \"localhost\" (::1), port 5432 failed: Connection refused\n\
                 \tIs the server running on that host and accepting TCP/IP connections?\n\
                 connection to server at \"localhost\" (127.0.0.1), port 5432 failed: FATAL:  no pg_hba.conf entry for host\n",
            ),
            ("", "Could not connect to Redis at db1:6379: SSL_connect failed: certificate verify failed\n"),
            ("", "ERROR 2026 (HY000): TLS/SSL error: self-signed certificate in certificate chain\n"),
        ];
        let no_listener = [
            ("", "Could not connect to Redis at 127.0.0.1:6379: Connection refused\n"),
            ("", "ERROR 2003 (HY000): Can't connect to MySQL server on '127.0.0.1:3306' (111)\n"),
            ("", "ERROR 2002 (HY000): Can't connect to local server through socket '/run/mysqld/mysqld.sock' (2)\n"),
            (
                "",
                "connection to server at \"db1\", port 5432 failed: Connection refused\n\tIs the server running on that host?\n",
            ),
            (
                "",
                "connection to server on socket \"/run/.s.PGSQL.5432\" failed: No such file or directory\n\tIs the server running locally\n",
            ),
            ("", "pg_ctl: PID file \"/srv/pg/postmaster.pid\" does not exist\nIs server running?\n"),
            ("Cluster is not running.\n", ""),
        ];
        // These messages show neither a rejected login nor a missing server, so the server may be up.
        let neither = [
            ("OK\n", "AUTH failed: ERR AUTH <password> called without any password configured for the default user.\n"),
            ("", "ERROR 1040 (HY000): Too many connections\n"),
            ("", "ERROR 2003 (HY000): Can't connect to MySQL server on 'db1' (110)\n"),
            (
                "",
                "psql: error: connection to server at \"localhost\" (::1), port 5432 failed: Connection refused\n\
                 \tIs the server running on that host and accepting TCP/IP connections?\n\
                 connection to server at \"localhost\" (127.0.0.1), port 5432 failed: FATAL:  sorry, too many clients already\n",
            ),
            ("", "READONLY You can't write against a read only replica.\n"),
            ("", ""),
        ];
        let expected =
            [(&refused[..], (true, false)), (&no_listener[..], (false, true)), (&neither[..], (false, false))];
        for (lines, expected) in expected {
            for (stdout, stderr) in lines {
                let result = ProgramOutput::with(1, stdout, stderr);
                assert_eq!(
                    (was_refused(&result), reports_no_listener(&lowercase_output(&result))),
                    expected,
                    "{stdout}{stderr}"
                );
            }
        }
    }

    #[tokio::test]
    async fn mariadb_error_115_proves_server_is_down_only_on_local_host() {
        let message = |host: &str| format!("ERROR 2002 (HY000): Can't connect to server on '{host}' (115)\n");
        assert_eq!(pending_connect_host(&message("db2").to_lowercase()), Some("db2"));
        assert!(!reports_no_listener(&message("db2").to_lowercase()));
        assert!(found_no_listener(&ProgramOutput::with(1, "", &message("127.0.0.1"))).await);
    }

    #[tokio::test]
    async fn server_with_deleted_socket_file_counts_as_listening() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("mysql.sock");
        let server = UnixListener::bind(&path).expect("it listens");
        fs::remove_file(&path).expect("deleted");
        let message =
            format!("ERROR 2002 (HY000): Can't connect to local server through socket '{}' (2)\n", path.display());
        assert!(!found_no_listener(&ProgramOutput::with(1, "", &message)).await);
        drop(server);
        assert!(found_no_listener(&ProgramOutput::with(1, "", &message)).await);
    }
}
