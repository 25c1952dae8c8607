//! The simulated REST service. `POST /datamover/jobs` forwards a job to the daemon.
//!
//! The vendor's User Guide (17.12 and 20.01) specifies port 1443, the resource path and the mandatory `Accept` header,
//! and has no health endpoint. The status code for a missing header is assumed. TLS is not simulated.

use std::{net::SocketAddr, time::Duration};

use anyhow::{Context as _, Result, ensure};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    time::timeout,
};

pub(super) const JOBS: &str = "/datamover/jobs";
/// The `Accept` header value that every request must have.
pub(super) const VERSION: &str = "application/vnd.com.teradata.datamover-v1.0+json";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
const BODY_MAX: usize = 4096;

pub(super) async fn serve(listener: TcpListener, daemon: SocketAddr) -> Result<()> {
    loop {
        let (stream, _) = listener.accept().await.context("accept")?;
        tokio::spawn(timeout(RESPONSE_TIMEOUT, handle_request(stream, daemon)));
    }
}

async fn handle_request(stream: TcpStream, daemon: SocketAddr) -> Result<()> {
    let mut stream = BufReader::new(stream);
    let mut request_line = String::new();
    stream.read_line(&mut request_line).await?;
    let (mut length, mut accepts) = (0_usize, false);
    loop {
        let mut header = String::new();
        if stream.read_line(&mut header).await? == 0 || header.trim().is_empty() {
            break;
        }
        let Some((name, value)) = header.split_once(':') else { continue };
        if name.eq_ignore_ascii_case("content-length") {
            length = value.trim().parse()?;
        } else if name.eq_ignore_ascii_case("accept") {
            accepts = value.trim() == VERSION;
        }
    }
    ensure!(length <= BODY_MAX, "request body too large: {length} bytes");
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    let mut parts = request_line.split(' ');
    let (status, reply) = match (parts.next(), parts.next()) {
        _ if !accepts => ("406 Not Acceptable", format!("refused no Accept: {VERSION}")),
        (Some("POST"), Some(JOBS)) => forward_to_daemon(daemon, &body).await,
        _ => ("404 Not Found", "not found".to_owned()),
    };
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
        reply.len()
    );
    stream.write_all((head + &reply).as_bytes()).await?;
    Ok(stream.shutdown().await?)
}

/// Forwards a job to the daemon and returns the HTTP status and body. If connecting fails, the job was definitely not
/// accepted.
async fn forward_to_daemon(daemon: SocketAddr, job: &[u8]) -> (&'static str, String) {
    let Ok(mut stream) = TcpStream::connect(daemon).await else {
        return ("503 Service Unavailable", "refused the daemon is unavailable".to_owned());
    };
    let exchange = async {
        stream.write_all(&[job, b"\n"].concat()).await?;
        BufReader::new(&mut stream).lines().next_line().await
    };
    match exchange.await {
        Ok(Some(reply)) if reply.starts_with("accepted ") => ("201 Created", reply),
        Ok(Some(reply)) if reply.starts_with("refused ") => ("503 Service Unavailable", reply),
        Ok(Some(reply)) => ("500 Internal Server Error", reply),
        Ok(None) | Err(_) => ("500 Internal Server Error", "unknown the daemon closed the connection".to_owned()),
    }
}
