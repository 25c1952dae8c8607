//! Keeps a slow or failed name server from failing the probe of a database server.
//!
//! `pg_isready` gets the addresses that the name last had. Other clients may verify a certificate against the name, so
//! their probe is inconclusive while the name does not resolve.

use std::{io, net::IpAddr, path::Path, time::Duration};

use tokio_util::task::AbortOnDropHandle;

/// How long a probe waits for a lookup if it can do without.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(100);

/// The host name after `-h` in the command line of a database client.
pub(super) struct ServerName {
    position: usize,
    takes_addresses: bool,
    addresses: Option<String>,
    /// A slow lookup continues across probes.
    lookup: Option<AbortOnDropHandle<io::Result<String>>>,
}

impl ServerName {
    pub(super) fn find(argv: &[String]) -> Option<Self> {
        let takes_addresses = match Path::new(argv.first()?).file_stem()?.to_str()? {
            "pg_isready" => true,
            "psql" | "mariadb" | "mysql" => false,
            _ => return None,
        };
        let position = argv.iter().position(|argument| argument == "-h")? + 1;
        let host = argv.get(position)?;
        let is_name = !host.is_empty() && !host.contains(['/', ',', '@']) && host.parse::<IpAddr>().is_err();
        is_name.then_some(Self { position, takes_addresses, addresses: None, lookup: None })
    }

    /// Prepares `argv` for one probe. The error says why the probe would prove nothing.
    pub(super) async fn resolve(&mut self, argv: &mut [String], timeout: Duration) -> Result<(), String> {
        let name = &mut argv[self.position];
        let lookup = self.lookup.get_or_insert_with(|| AbortOnDropHandle::new(tokio::spawn(look_up(name.clone()))));
        let timeout = if self.addresses.is_some() { REFRESH_TIMEOUT } else { timeout };
        let is_overdue = lookup.is_finished();
        let found = match tokio::time::timeout(timeout, lookup).await {
            Ok(joined) => {
                self.lookup = None;
                joined.map_err(io::Error::other).flatten()
            }
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        };

        match found {
            Ok(addresses) if self.takes_addresses => self.addresses = Some(addresses),
            Ok(_) if is_overdue => return Err(format!("{name} resolves too slowly")),
            Err(error) if self.addresses.is_none() => return Err(format!("cannot resolve {name}: {error}")),
            Ok(_) | Err(_) => {}
        }
        if let Some(addresses) = &self.addresses {
            name.clone_from(addresses);
        }
        Ok(())
    }
}

async fn look_up(name: String) -> io::Result<String> {
    let addresses: Vec<String> =
        tokio::net::lookup_host((name, 0)).await?.map(|address| address.ip().to_string()).collect();
    Ok(addresses.join(","))
}
