//! Asks SQL Server Browser for the port of a named instance (MC-SQLR).
//!
//! The client library can do this too, but it sends one datagram only, and accepts a response from any sender.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use baton_agent_host::system::deadline::DeadlineAndCancellation;
use baton_platform::dial::{self, SystemResolver};
use futures::future::select_ok;
use tokio::{
    net::UdpSocket,
    time::{Instant, timeout, timeout_at},
};

use super::{SqlServerConnectionTarget, SqlServerError};

/// The UDP port of SQL Server Browser.
pub const PORT: u16 = 1434;
const CLNT_UCAST_INST: u8 = 0x04;
const SVR_RESP: u8 = 0x05;
/// Datagrams can be lost, so the request is repeated at this interval.
const RESEND_AFTER: Duration = Duration::from_millis(500);

/// Replaces the target's `instance_name` with the instance's current port.
pub(super) async fn resolve(
    target: &SqlServerConnectionTarget,
    limits: &DeadlineAndCancellation,
    deadline: Instant,
) -> Result<SqlServerConnectionTarget, SqlServerError> {
    let Some(instance) = &target.instance_name else { return Ok(target.clone()) };
    let lookup = async {
        // A multi-subnet name has one address per subnet, and responds on only one of them.
        let addresses = dial::resolve(&SystemResolver, &target.host, target.port).await?;
        select_ok(addresses.into_iter().map(|address| Box::pin(request_port(address, instance))))
            .await
            .map(|(port, _)| port)
    };
    let found = tokio::select! {
        () = limits.cancel.cancelled() => return Err(SqlServerError::Cancelled { who: target.label() }),
        found = timeout_at(deadline, lookup) => found,
    };
    let reason = match found {
        Ok(Ok(port)) => return Ok(SqlServerConnectionTarget { port, instance_name: None, ..target.clone() }),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no response from UDP port {} within {:?}", target.port, target.connect_timeout),
    };
    Err(SqlServerError::Browser { who: target.label(), reason })
}

async fn request_port(browser: SocketAddr, instance: &str) -> io::Result<u16> {
    let any: SocketAddr =
        if browser.is_ipv4() { (Ipv4Addr::UNSPECIFIED, 0).into() } else { (Ipv6Addr::UNSPECIFIED, 0).into() };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(browser).await?;
    let request = [&[CLNT_UCAST_INST], instance.as_bytes(), &[0]].concat();
    let mut response = vec![0; 4096];
    loop {
        socket.send(&request).await?;
        if let Ok(length) = timeout(RESEND_AFTER, socket.recv(&mut response)).await {
            return parse_response(&response[..length?], instance).map_err(io::Error::other);
        }
    }
}

/// Reads the TCP port from a response such as `ServerName;DB1;InstanceName;RTC;…;tcp;49712;;`.
pub fn parse_response(datagram: &[u8], instance: &str) -> Result<u16, String> {
    let text = match datagram {
        [SVR_RESP, low, high, text @ ..] if usize::from(u16::from_le_bytes([*low, *high])) == text.len() => text,
        _ => return Err("the response is malformed".to_owned()),
    };
    let text = String::from_utf8_lossy(text);
    let fields: Vec<&str> = text.split(';').collect();
    let value =
        |key: &str| fields.as_chunks::<2>().0.iter().find(|pair| pair[0].eq_ignore_ascii_case(key)).map(|pair| pair[1]);
    let name = value("InstanceName").unwrap_or_default();
    if !name.eq_ignore_ascii_case(instance) {
        return Err(format!("the response describes the instance {name:?}"));
    }
    let port = value("tcp").ok_or("TCP/IP is disabled for the instance")?;
    port.parse().ok().filter(|port| *port != 0).ok_or_else(|| format!("the response has the invalid port {port:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn datagram(text: &str) -> Vec<u8> {
        let length = u16::try_from(text.len()).expect("short").to_le_bytes();
        [&[SVR_RESP], &length[..], text.as_bytes()].concat()
    }

    #[test]
    fn browser_response_must_name_instance_and_tcp_port() {
        let parse = |text: &str| parse_response(&datagram(text), "rtc");
        assert_eq!(parse("ServerName;tcp;InstanceName;RTC;IsClustered;No;np;p;tcp;49712;;"), Ok(49712));
        for (text, expected) in [
            ("ServerName;DB1;InstanceName;OTHER;tcp;1;;", "\"OTHER\""),
            ("ServerName;DB1;InstanceName;RTC;np;p;;", "TCP/IP is disabled"),
            ("InstanceName;RTC;tcp;70000;;", "invalid port"),
        ] {
            assert!(parse(text).is_err_and(|reason| reason.contains(expected)), "{text}");
        }
        let whole = datagram("InstanceName;RTC;tcp;49712;;");
        assert!((0..whole.len()).all(|length| parse_response(&whole[..length], "RTC").is_err()));
    }

    #[tokio::test]
    async fn browser_request_is_repeated_after_lost_datagram() {
        let browser = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
        let respond = async {
            let mut request = [0; 64];
            browser.recv_from(&mut request).await.expect("the first request");
            let (length, client) = browser.recv_from(&mut request).await.expect("the second request");
            assert_eq!(&request[..length], b"\x04RTC\0");
            browser.send_to(&datagram("InstanceName;RTC;tcp;7;;"), client).await.expect("sent");
        };
        let (port, ()) = tokio::join!(request_port(browser.local_addr().expect("an address"), "RTC"), respond);
        assert_eq!(port.expect("a port"), 7);
    }
}
