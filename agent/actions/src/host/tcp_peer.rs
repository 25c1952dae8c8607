//! Finds the address that a process is connected to.

use std::{fs, net::IpAddr};

/// Returns the peer of the process's TCP connection. `None` if it has none, or if the system does not tell.
pub fn tcp_peer(pid: i32) -> Option<IpAddr> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
    let targets = descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    let inodes: Vec<String> = targets
        .filter_map(|target| Some(target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.to_owned()))
        .collect();

    ["tcp", "tcp6"].into_iter().find_map(|table| {
        let table = fs::read_to_string(format!("/proc/{pid}/net/{table}")).ok()?;
        table.lines().find_map(|line| parse_peer(line, &inodes))
    })
}

/// The kernel prints an address as 32-bit words in the host's byte order.
fn parse_peer(line: &str, inodes: &[String]) -> Option<IpAddr> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, _, peer, _, _, _, _, _, _, inode, ..] = fields[..] else { return None };
    let (hex, _port) = peer.split_once(':').filter(|_| inodes.iter().any(|own| own == inode))?;

    let words = (0..hex.len()).step_by(8).map(|at| u32::from_str_radix(hex.get(at..at + 8)?, 16).ok());
    let bytes: Vec<u8> = words.collect::<Option<Vec<u32>>>()?.into_iter().flat_map(u32::to_ne_bytes).collect();
    <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from).or(<[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from)).ok()
}

#[cfg(all(test, unix))]
mod tests {
    use std::{
        net::{TcpListener, TcpStream},
        os::fd::OwnedFd,
        process::Command,
    };

    #[test]
    fn peer_of_connected_process_is_found() {
        let listener = TcpListener::bind("127.0.3.4:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut client =
            Command::new("cat").stdin(OwnedFd::from(TcpStream::connect(address).unwrap())).spawn().unwrap();

        let found = super::tcp_peer(client.id().cast_signed());
        drop(listener);
        client.wait().unwrap();
        assert_eq!(found, Some(address.ip()));
    }
}
