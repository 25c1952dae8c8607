//! Reads Java properties files as the Horizon DaaS services do. The tests use this separate parser to check the files
//! that Baton writes independently of Baton's own code.

use std::net::{Ipv4Addr, SocketAddr};

/// Returns the value of a property. If the key occurs more than once, the last value is used, as in Java.
pub fn value(text: &str, key: &str) -> Option<String> {
    text.lines().rev().find_map(|line| {
        let line = line.trim();
        if line.starts_with(['#', '!']) {
            return None;
        }
        let (found, value) = line.split_once(['=', ':'])?;
        (found.trim() == key).then(|| value.trim().to_owned())
    })
}

/// The items of a comma-separated value.
pub fn list(text: &str, key: &str) -> Vec<String> {
    let value = value(text, key).unwrap_or_default();
    value.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

/// Parses the server and database from a JDBC URL such as `jdbc:postgresql://10.0.0.1:5432/avdb?ssl=true`.
pub fn parse_jdbc_url(address: &str) -> Option<(SocketAddr, String)> {
    let (server, rest) = address.strip_prefix("jdbc:postgresql://")?.split_once('/')?;
    let (host, port) = server.split_once(':').unwrap_or((server, "5432"));
    let host: Ipv4Addr = host.parse().ok()?;
    let database = rest.split('?').next().unwrap_or(rest);
    Some((SocketAddr::from((host, port.parse().ok()?)), database.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_parser_ignores_comments_whitespace_and_carriage_returns() {
        let text = "# db.hosts=1.1.1.1\r\n  db.hosts = 127.0.11.1 ,127.0.11.2\r\ndb.port:5432\r\n";
        assert_eq!(list(text, "db.hosts"), ["127.0.11.1", "127.0.11.2"]);
        assert_eq!(value(text, "db.port").as_deref(), Some("5432"));
        assert_eq!(value(text, "db"), None);
    }

    #[test]
    fn jdbc_url_parses_into_server_and_database() {
        let read = parse_jdbc_url("jdbc:postgresql://127.0.11.2:5432/avdb?ssl=true").unwrap();
        assert_eq!(read, ("127.0.11.2:5432".parse().unwrap(), "avdb".to_owned()));
        assert_eq!(parse_jdbc_url("jdbc:postgresql://<ip address>:5432/avdb"), None);
    }
}
