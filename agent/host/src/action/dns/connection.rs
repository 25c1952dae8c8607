//! A TCP connection to a DNS server on which every request and response is signed with TSIG (RFC 8945).

use std::{
    fmt, io,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use baton_model::{action::dns::DnsRecordParams, outcome::Fault};
use baton_platform::dial::{self, SystemResolver};
use hickory_proto::{
    op::{Message, MessageType},
    rr::{
        TSigner,
        rdata::tsig::{TsigAlgorithm, TsigError},
    },
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::action::ActionContext;

/// How long the server may take to accept a connection or to answer one request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The permitted difference between the clocks of this host and the server, as RFC 8945 recommends.
const CLOCK_SKEW_MAX_SECONDS: u16 = 300;

/// Formats as the server's description for messages.
pub struct SignedDnsConnection {
    stream: TcpStream,
    signer: TSigner,
    description: String,
    key_name: String,
}

impl fmt::Display for SignedDnsConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.description)
    }
}

impl SignedDnsConnection {
    pub async fn open(params: &DnsRecordParams, context: &ActionContext) -> Result<Self, Fault> {
        let signer = load_key(params, context).await?;
        let description = format!("the DNS server {} port {}", params.server, params.port);
        let stream = with_timeout(context, dial::connect(&SystemResolver, &params.server, params.port)).await;
        let stream = stream.map_err(|error| network_fault(format!("cannot connect to {description}: {error}")))?;
        Ok(Self { stream, signer, description, key_name: params.key.name.clone() })
    }

    /// Signs and sends a request. Returns the response only if its signature is valid.
    pub async fn exchange(&mut self, mut request: Message, context: &ActionContext) -> Result<Message, Fault> {
        let cannot_encode = |reason: String| {
            Fault::new(
                btn::INVALID_PARAMS,
                format!("dns.record: cannot encode the request: {reason}"),
                "Correct the runbook.",
            )
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |age| age.as_secs());
        let verifier = request.finalize(&self.signer, now).map_err(|error| cannot_encode(error.to_string()))?;
        let mut verifier = verifier.ok_or_else(|| cannot_encode("it was not signed".to_owned()))?;
        let request = request.to_vec().map_err(|error| cannot_encode(error.to_string()))?;

        let received = with_timeout(context, send_and_receive(&mut self.stream, &request)).await;
        let bytes = received.map_err(|error| network_fault(format!("no response from {self}: {error}")))?;
        let response = Message::from_vec(&bytes).map_err(|error| self.unverified_fault(error))?;
        if response.metadata.message_type != MessageType::Response {
            return Err(self.unverified_fault("it is a request"));
        }
        // A server cannot sign its rejection of a key, so this comes before the verification.
        if let Some(error) = response.signature().and_then(|signature| signature.data.error) {
            return Err(self.rejected_key_fault(error));
        }
        verifier.verify(&bytes).map_err(|error| self.unverified_fault(error))?;
        Ok(response)
    }

    fn rejected_key_fault(&self, error: TsigError) -> Fault {
        let (reason, remedy) = match error {
            TsigError::BadKey => (
                "it has no HMAC-SHA256 key of that name (BADKEY)".to_owned(),
                "Correct key.name, or define the key on the server with the algorithm hmac-sha256.",
            ),
            TsigError::BadSig => {
                ("the secret is wrong (BADSIG)".to_owned(), "Copy the key's secret from the server to this host.")
            }
            TsigError::BadTime => (
                format!("the clocks differ by more than {CLOCK_SKEW_MAX_SECONDS} seconds (BADTIME)"),
                "Synchronize the clocks of this host and the server.",
            ),
            other => (format!("TSIG error {}", u16::from(other)), "Check the server's log."),
        };
        Fault::new(btn::DNS_KEY_REJECTED, format!("{self} rejected the key {:?}: {reason}", self.key_name), remedy)
    }

    fn unverified_fault(&self, reason: impl fmt::Display) -> Fault {
        let message = format!("the response of {self} has no valid signature of the key {:?}: {reason}", self.key_name);
        let remedy = "Check that \"server\" is the zone's primary server, and that no proxy or firewall changes DNS \
                      messages on the way.";
        Fault::new(btn::DNS_INVALID_RESPONSE, message, remedy)
    }
}

async fn load_key(params: &DnsRecordParams, context: &ActionContext) -> Result<TSigner, Fault> {
    let unusable = |reason: &str| {
        let remedy = "Store only the value of \"secret\" from the output of tsig-keygen, without the quotes.";
        Fault::new(btn::DNS_KEY_REJECTED, format!("cannot use the key {:?}: {reason}", params.key.name), remedy)
    };
    let secret = context.resolve(&params.key.secret).await?;
    // The decoder's error is dropped, because it quotes a part of the secret.
    let key = STANDARD.decode(secret.expose().trim()).ok().filter(|key| !key.is_empty());
    let key = key.ok_or_else(|| unusable("its secret is empty or not Base64"))?;
    TSigner::new(key, TsigAlgorithm::HmacSha256, super::parse_name(&params.key.name)?, CLOCK_SKEW_MAX_SECONDS)
        .map_err(|error| unusable(&error.to_string()))
}

/// Over TCP, each DNS message is preceded by its length in two bytes.
async fn send_and_receive(stream: &mut TcpStream, request: &[u8]) -> io::Result<Vec<u8>> {
    let length = u16::try_from(request.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), request].concat()).await?;
    let mut response = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut response).await?;
    Ok(response)
}

async fn with_timeout<T>(context: &ActionContext, operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::select! {
        // Check for cancellation first, so that a cancelled task sends no update.
        biased;
        () = context.cancelled() => Err(io::Error::other("the task was cancelled or timed out")),
        result = tokio::time::timeout(RESPONSE_TIMEOUT, operation) => result.unwrap_or_else(|_| {
            Err(io::Error::new(io::ErrorKind::TimedOut, format!("timed out after {RESPONSE_TIMEOUT:?}")))
        }),
    }
}

fn network_fault(message: String) -> Fault {
    Fault::new(
        btn::DNS_UNREACHABLE,
        message,
        "Check \"server\" and \"port\", and that the firewall allows TCP to that port.",
    )
}
