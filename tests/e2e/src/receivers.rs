//! Webhook and mail servers that record the notifications which they receive.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{Ipv4Addr, TcpListener, TcpStream},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use serde_json::Value;

/// The messages that a test webhook or mail server has received, in order of arrival.
pub type ReceivedMessages<T> = Arc<Mutex<Vec<T>>>;

/// Listens on a free port and returns the port number. Each connection is passed to `serve` on its own thread.
fn listen(address: Ipv4Addr, serve: impl Fn(TcpStream) + Clone + Send + 'static) -> u16 {
    let listener = TcpListener::bind((address, 0)).expect("a port");
    let port = listener.local_addr().expect("an address").port();
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let serve = serve.clone();
            thread::spawn(move || serve(stream));
        }
    });
    port
}

/// Starts a webhook server and returns its port. While `responds` is false it records notifications without replying,
/// so the sender cannot tell that they arrived.
pub fn webhook_server(address: Ipv4Addr, received: ReceivedMessages<Value>, responds: Arc<AtomicBool>) -> u16 {
    listen(address, move |mut stream| {
        let mut reader = BufReader::new(stream.try_clone().expect("a second handle"));
        let (mut line, mut length) = (String::new(), 0);
        while reader.read_line(&mut line).is_ok_and(|bytes| bytes > 2) {
            length =
                line.strip_prefix("content-length: ").map_or(length, |value| value.trim().parse().expect("a number"));
            line.clear();
        }
        let mut body = vec![0; length];
        if reader.read_exact(&mut body).is_err() {
            return;
        }
        received.lock().expect("the mutex is not poisoned").push(serde_json::from_slice(&body).expect("a notice"));
        if responds.load(Ordering::SeqCst) {
            let _ = stream.write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n");
        } else {
            // Block without replying until the sender closes the connection.
            let _ = stream.read(&mut [0]);
        }
    })
}

/// Starts a minimal SMTP server that records each mail in `received`. Returns its port.
pub fn mail_server(received: ReceivedMessages<String>) -> u16 {
    listen(Ipv4Addr::LOCALHOST, move |mut stream| {
        let reader = BufReader::new(stream.try_clone().expect("a second handle"));
        let (mut message, mut in_data) = (String::new(), false);
        let _ = stream.write_all(b"220 here\r\n");
        for line in reader.lines().map_while(Result::ok) {
            let reply = match line.as_str() {
                "." => {
                    received.lock().expect("the mutex is not poisoned").push(std::mem::take(&mut message));
                    "250 taken"
                }
                line if in_data => {
                    message.push_str(line);
                    message.push('\n');
                    continue;
                }
                "DATA" => "354 go on",
                "QUIT" => "221 bye",
                _ => "250 well",
            };
            in_data = line == "DATA";
            if stream.write_all(format!("{reply}\r\n").as_bytes()).is_err() {
                return;
            }
        }
    })
}
