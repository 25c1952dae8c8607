//! Relays certificate requests to the certificate authority (CA), and its responses to the requesters. During a CA
//! rotation, also tracks which CAs each requester trusts.
//!
//! A coordinator only stores and forwards these messages. Each is signed by its author, so the recipient would detect
//! tampering.
//!
//! Requests and responses are kept in memory only, because a requester retries until it gets a response. The
//! announcement of a CA rotation is also saved in the data directory, because `baton ca replace` sends the final
//! announcement only once.

use std::{
    collections::BTreeMap,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use baton_log::RaftLog;
use baton_platform::{
    atomic_file::{self, AtomicWriteOptions},
    identity::{Identity, of_request},
};
use baton_proto::v1::{
    AskReply, AskRequest, CertificateAnswer, CertificateRequest, SignReply, SignRequest, Trust,
    certificates_server::Certificates,
};
use bytes::Bytes;
use parking_lot::Mutex;
use tonic::{Request, Response, Status};

use crate::{
    api::{errors::error_status, gate::Caller, permissions::authorize},
    authorization::{AuthorizationTarget, OperatorApiCall},
    blocking,
    state::replica::StateReplica,
};

/// A certificate requester is forgotten after this long without polling. Requesters on older versions poll only once an
/// hour.
const REQUESTER_TTL: Duration = Duration::from_secs(3 * 3_600);
/// Maximum number of requesters, one per identity. Enough for all hosts of an installation.
const REQUESTERS_MAX: usize = 8_192;
/// Maximum number of pending certificate requests that the CA receives in one response.
const FETCHED_MAX: usize = 256;
/// Maximum size of one certificate, certificate request or signature. With this limit, a full batch of requests for the
/// CA fits into one message.
const PART_BYTES_MAX: usize = 4 * 1024;
/// Maximum number of trusted CA fingerprints stored per certificate requester.
const AUTHORITIES_MAX: usize = 8;
const FINGERPRINT_LENGTH: usize = 64;
/// Maximum size of a CA rotation: two certificates and two signatures.
const CA_ROTATION_BYTES_MAX: usize = 32 * 1024;
/// File in the data directory that stores the CA rotation.
const CA_ROTATION_FILE: &str = "succession.json";

struct CertificateRequester {
    last_polled: Instant,
    authorities: Vec<String>,
    /// `None` if the requester needs no new certificate.
    pending: Option<PendingCertificateRequest>,
}

struct PendingCertificateRequest {
    request: CertificateRequest,
    answer: Option<CertificateAnswer>,
}

#[derive(Default)]
struct CertificateRequestQueue {
    /// Keyed by the identity in the connection's certificate, so that a client cannot replace another's request.
    requesters: BTreeMap<Identity, CertificateRequester>,
    /// The signed CA rotation, sent to every requester. The recipient verifies the signature.
    ca_rotation: Bytes,
}

impl CertificateRequestQueue {
    /// Records a poll and returns the reply, or `None` if the queue is full.
    fn handle_poll(&mut self, identity: Identity, poll: AskRequest, now: Instant) -> Option<AskReply> {
        self.requesters.retain(|_, requester| now.duration_since(requester.last_polled) < REQUESTER_TTL);
        let known = self.requesters.remove(&identity);
        if known.is_none() && self.requesters.len() >= REQUESTERS_MAX {
            return None;
        }
        let waiting = poll.request.map(|request| {
            let before = known.and_then(|known| known.pending).filter(|waiting| waiting.request == request);
            before.unwrap_or(PendingCertificateRequest { request, answer: None })
        });
        let answer = waiting.as_ref().and_then(|waiting| waiting.answer.clone()).unwrap_or_default();
        self.requesters.insert(
            identity,
            CertificateRequester { last_polled: now, authorities: poll.authorities, pending: waiting },
        );
        let succession = self.ca_rotation.clone();
        Some(AskReply { certificate: answer.certificate, refusal: answer.refusal, succession })
    }

    /// Stores the CA's responses, and returns the requests that are still pending.
    fn sign(&mut self, answers: Vec<CertificateAnswer>) -> Vec<CertificateRequest> {
        for answer in answers {
            let mut waiting = self.requesters.values_mut().filter_map(|requester| requester.pending.as_mut());
            if let Some(waiting) = waiting.find(|waiting| waiting.request.request == answer.request) {
                waiting.answer = Some(answer);
            }
        }
        let requesters = &self.requesters;
        let open = |invited: bool| {
            let of_kind =
                requesters.iter().filter(move |(identity, _)| matches!(identity, Identity::Invited { .. }) == invited);
            of_kind.filter_map(|(_, requester)| requester.pending.as_ref()).filter(|waiting| waiting.answer.is_none())
        };
        // Requests from newly invited hosts come first, because those hosts have no certificate at all yet.
        let first = open(true).chain(open(false)).take(FETCHED_MAX);
        first.map(|waiting| waiting.request.clone()).collect()
    }

    fn trusted_cas(&self) -> Vec<Trust> {
        let to_trust = |(requester_id, requester): (&Identity, &CertificateRequester)| Trust {
            identity: requester_id.to_string(),
            authorities: requester.authorities.clone(),
        };
        self.requesters.iter().map(to_trust).collect()
    }
}

pub struct CertificatesApi {
    log: RaftLog<StateReplica>,
    queue: Mutex<CertificateRequestQueue>,
    /// The file that stores the CA rotation announcement. `None` if the coordinator has no data directory.
    ca_rotation_file: Option<PathBuf>,
}

impl CertificatesApi {
    pub fn new(log: RaftLog<StateReplica>, data: Option<&Path>) -> Self {
        let ca_rotation_file = data.map(|data| data.join(CA_ROTATION_FILE));
        let succession = ca_rotation_file.as_deref().map(read_ca_rotation).unwrap_or_default();
        Self {
            log,
            queue: Mutex::new(CertificateRequestQueue {
                ca_rotation: succession,
                ..CertificateRequestQueue::default()
            }),
            ca_rotation_file,
        }
    }

    /// Stores the signed announcement of a CA rotation. Does nothing if `succession` is empty, which means that the
    /// caller knows of no rotation.
    fn store_ca_rotation(&self, succession: Bytes) -> Result<(), Status> {
        let queue = || self.queue.lock();
        if succession.is_empty() || queue().ca_rotation == succession {
            return Ok(());
        }
        if let Some(file) = &self.ca_rotation_file {
            blocking::run_now(|| atomic_file::write(file, &succession, &AtomicWriteOptions::default())).map_err(
                |error| {
                    let message = format!("the coordinator cannot store the CA rotation record: {error}.");
                    error_status(
                        btn::ROTATION_NOT_STORED,
                        message,
                        "Make its data directory writable, and repeat the command.",
                    )
                },
            )?;
        }
        queue().ca_rotation = succession;
        Ok(())
    }
}

fn read_ca_rotation(file: &Path) -> Bytes {
    match fs::read(file) {
        Ok(succession) => succession.into(),
        Err(error) if error.kind() == ErrorKind::NotFound => Bytes::new(),
        Err(error) => {
            tracing::warn!(file = %file.display(), %error, "cannot read the stored CA rotation; run \"baton ca sign\"");
            Bytes::new()
        }
    }
}

#[async_trait::async_trait]
impl Certificates for CertificatesApi {
    async fn ask(&self, request: Request<AskRequest>) -> Result<Response<AskReply>, Status> {
        let identity = of_request(&request)?;
        let mut poll = request.into_inner();
        let is_part = |part: &Bytes| !part.is_empty() && part.len() <= PART_BYTES_MAX;
        let is_request = |request: &CertificateRequest| {
            is_part(&request.certificate) && is_part(&request.request) && is_part(&request.signature)
        };
        if !poll.request.iter().all(is_request) {
            return Err(Status::invalid_argument("invalid certificate request: a part is empty or too large"));
        }
        poll.authorities.retain(|authority| authority.len() <= FINGERPRINT_LENGTH);
        poll.authorities.truncate(AUTHORITIES_MAX);
        let mut queue = self.queue.lock();
        let reply = queue.handle_poll(identity, poll, Instant::now());
        reply.map(Response::new).ok_or_else(|| Status::resource_exhausted("too many pending certificate requests"))
    }

    async fn sign(&self, request: Request<SignRequest>) -> Result<Response<SignReply>, Status> {
        let caller = Caller::of(&request)?;
        caller.require_role_for(OperatorApiCall::Sign)?;
        // Use the access rules in this coordinator's local state, because each coordinator keeps its own requests and
        // needs no leader for this.
        authorize(&self.log, &caller.actor, OperatorApiCall::Sign, AuthorizationTarget::default())?;
        let SignRequest { answers, succession, survey } = request.into_inner();
        if succession.len() > CA_ROTATION_BYTES_MAX {
            return Err(Status::invalid_argument("the CA rotation message is too large"));
        }
        self.store_ca_rotation(succession)?;
        let mut queue = self.queue.lock();
        let trust = if survey { queue.trusted_cas() } else { Vec::new() };
        Ok(Response::new(SignReply { waiting: queue.sign(answers), trust }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(text: &'static str) -> CertificateRequest {
        let part = || text.as_bytes().into();
        CertificateRequest { certificate: part(), request: part(), signature: part() }
    }

    fn poll_request(text: &'static str) -> AskRequest {
        AskRequest { request: Some(request(text)), authorities: Vec::new() }
    }

    fn answer(text: &'static str) -> CertificateAnswer {
        CertificateAnswer {
            request: text.as_bytes().into(),
            certificate: format!("for {text}"),
            refusal: String::new(),
        }
    }

    #[test]
    fn signed_certificate_is_returned_only_to_its_requester() {
        let (mut queue, now) = (CertificateRequestQueue::default(), Instant::now());
        let [db1, db2] = ["baton://agent/db1", "baton://invited/agent/db2"]
            .map(|identity| identity.parse::<Identity>().expect("a valid identity"));
        let ask = |queue: &mut CertificateRequestQueue, identity: &Identity, text| {
            queue.handle_poll(identity.clone(), poll_request(text), now).expect("the queue is not full").certificate
        };
        assert_eq!([ask(&mut queue, &db1, "a"), ask(&mut queue, &db2, "b")], ["", ""]);
        assert_eq!(queue.sign(Vec::new()), [request("b"), request("a")], "the invited host first");
        assert_eq!(queue.sign(vec![answer("a"), answer("nobody's")]), [request("b")]);
        assert_eq!([ask(&mut queue, &db1, "a"), ask(&mut queue, &db2, "b")], ["for a", ""]);
        // The requester has restarted with a new request.
        assert_eq!(ask(&mut queue, &db1, "c"), "");
        assert_eq!(queue.sign(Vec::new()), [request("b"), request("c")]);
    }

    #[test]
    fn certificate_request_expires_without_polling() {
        let (mut queue, now) = (CertificateRequestQueue::default(), Instant::now());
        let [db1, db2] = ["baton://agent/db1", "baton://agent/db2"]
            .map(|identity| identity.parse::<Identity>().expect("a valid identity"));
        queue.handle_poll(db1, poll_request("a"), now);
        queue.handle_poll(db2, poll_request("b"), now + REQUESTER_TTL);
        assert_eq!(queue.sign(Vec::new()), [request("b")]);
    }

    #[test]
    fn certificate_poll_exchanges_ca_rotation_data_with_agent() {
        let (mut queue, now) = (CertificateRequestQueue::default(), Instant::now());
        let db1: Identity = "baton://agent/db1".parse().expect("a valid identity");
        let asks = |authorities: &[&str]| AskRequest {
            request: None,
            authorities: authorities.iter().map(|&to_trust| to_trust.to_owned()).collect(),
        };
        assert_eq!(queue.handle_poll(db1.clone(), asks(&["old"]), now), Some(AskReply::default()));
        queue.ca_rotation = Bytes::from_static(b"signed");
        let reply = queue.handle_poll(db1, asks(&["new", "old"]), now).expect("the queue is not full");
        assert_eq!(reply.succession, &b"signed"[..]);
        assert!(queue.sign(Vec::new()).is_empty());
        let trust = Trust { identity: "baton://agent/db1".to_owned(), authorities: asks(&["new", "old"]).authorities };
        assert_eq!(queue.trusted_cas(), [trust]);
    }
}
