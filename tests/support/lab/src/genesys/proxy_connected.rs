//! Tests the shipped `proxy-connected` script against fake `/proc/net/tcp` tables.

use std::{fs, os::unix::fs::symlink, path::Path, process::Command};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../deploy/products/genesys-framework/proxy-connected");
/// A fake `/proc/net/tcp` table. The proxy listens on port 8889, and a different process is connected to
/// 10.1.0.12:8888.
const TCP: &str = "\
  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0E00010A:22B9 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 100 1
   1: 0E00010A:9999 0C00010A:22B8 01 00000000:00000000 00:00000000 00000000     0        0 200 1
";
/// A fake `/proc/net/tcp6` table, in which the proxy itself is connected to 10.1.0.13:8888.
const TCP6: &str = "\
  sl  local_address                         remote_address                        st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0000000000000000FFFF00000E00010A:9998 0000000000000000FFFF00000D00010A:22B8 01 00000000:00000000 00:00000000 00000000     0        0 300 1
";

fn is_connected(proc: &Path, server: &str, environment: &[(&str, &str)]) -> bool {
    let mut command = Command::new("sh");
    command.args([SCRIPT, "10.1.0.14", server]).env("PROC", proc).envs(environment.iter().copied());
    let code = command.status().expect("a shell").code();
    assert!(matches!(code, Some(0 | 1)), "{code:?}");
    code == Some(0)
}

#[test]
fn script_that_checks_proxy_connection_ignores_sockets_of_other_processes() {
    let directory = tempfile::tempdir().expect("create a directory");
    let proc = directory.path();
    for (process, sockets) in [("10", &["100", "300"][..]), ("11", &["200"][..])] {
        let fd_directory = proc.join(process).join("fd");
        fs::create_dir_all(&fd_directory).expect("create a directory");
        for (number, socket) in sockets.iter().enumerate() {
            symlink(format!("socket:[{socket}]"), fd_directory.join(number.to_string())).expect("a link");
        }
    }
    fs::create_dir(proc.join("net")).expect("create a directory");
    fs::write(proc.join("net/tcp"), TCP).expect("a file");
    fs::write(proc.join("net/tcp6"), TCP6).expect("a file");
    let (primary, backup) = ("10.1.0.12:8888", "10.1.0.13:8888");
    let port = ("PROXY_PORT", "8889");
    assert!(!is_connected(proc, primary, &[port]), "only another process is connected to the primary");
    assert!(is_connected(proc, backup, &[port]));
    assert!(is_connected(proc, primary, &[port, ("BACKUP", backup)]), "the backup has taken over");
    assert!(!is_connected(proc, primary, &[("PROXY_PORT", "8890"), ("BACKUP", backup)]), "no proxy listens there");
    assert!(is_connected(proc, primary, &[]), "older runbooks do not set PROXY_PORT");
    assert!(!is_connected(proc, "10.1.0.15:8888", &[]));
    // Simulate a non-root agent, which cannot see which process owns a socket.
    for process in ["10", "11"] {
        fs::remove_dir_all(proc.join(process)).expect("remove a directory");
    }
    assert!(is_connected(proc, primary, &[port]));
}
