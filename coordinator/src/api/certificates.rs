//! Certificate requests that wait for the authority, and its answers for those who asked. Also which authorities
//! everybody trusts, while one takes the place of another.
//!
//! A coordinator only keeps them. Each is signed by its author, so both sides would notice if a coordinator
//! exchanged two of them. They are kept in memory only, because an asker without an answer asks again.
//! The change of authority is also kept in the data directory, because `baton ca replace` announces its end only once.

use std::{
    collections::BTreeMap,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Mutex,
    time::{Duration, Instant},
};

use baton_log::Log;
use baton_model::author::Actor;
use baton_platform::{
    atomic_file::{self, WriteOptions},
    identity::{Identity, of_request, require_operator},
};
use baton_proto::v1::{
    AskReply, AskRequest, CertificateAnswer, CertificateRequest, SignReply, SignRequest, Trust,
    certificates_server::Certificates,
};
use bytes::Bytes;
use tonic::{Request, Response, Status};

use crate::{
    api::{
        refusal::bad,
        rights::{About, Call, allow},
    },
    aside,
    replica::Replica,
};

/// An asker that has not asked again for this long is gone. Those of older versions ask once an hour.
const KEPT: Duration = Duration::from_secs(3 * 3_600);
/// One for each identity, enough for all hosts of an installation.
const ASKERS_MAX: usize = 8_192;
/// Requests that can be fetched at once.
const FETCHED_MAX: usize = 256;
/// Bytes of a certificate, a request or a signature. Everything that is fetched at once fits into one message.
const PART_BYTES_MAX: usize = 4 * 1024;
/// The authorities that are kept of an asker, each by a fingerprint of at most this length.
const AUTHORITIES_MAX: usize = 8;
const FINGERPRINT_LENGTH: usize = 64;
/// Two certificates with two signatures.
const SUCCESSION_BYTES_MAX: usize = 32 * 1024;
/// In the data directory.
const SUCCESSION_FILE: &str = "succession.json";

struct Asker {
    asked: Instant,
    authorities: Vec<String>,
    /// None if it needs no other certificate.
    waiting: Option<Waiting>,
}

struct Waiting {
    request: CertificateRequest,
    answer: Option<CertificateAnswer>,
}

#[derive(Default)]
struct Desk {
    /// By the identity in the certificate of the connection. So nobody can replace another one's
    /// request.
    askers: BTreeMap<Identity, Asker>,
    /// For everybody who asks. Whoever gets it checks who has signed it.
    succession: Bytes,
}

impl Desk {
    /// `None` if there is no room.
    fn ask(&mut self, who: Identity, asked: AskRequest, now: Instant) -> Option<AskReply> {
        self.askers.retain(|_, asker| now.duration_since(asker.asked) < KEPT);
        let known = self.askers.remove(&who);
        if known.is_none() && self.askers.len() >= ASKERS_MAX {
            return None;
        }
        let waiting = asked.request.map(|request| {
            let before = known.and_then(|known| known.waiting).filter(|waiting| waiting.request == request);
            before.unwrap_or(Waiting { request, answer: None })
        });
        let answer = waiting.as_ref().and_then(|waiting| waiting.answer.clone()).unwrap_or_default();
        self.askers.insert(who, Asker { asked: now, authorities: asked.authorities, waiting });
        let succession = self.succession.clone();
        Some(AskReply { certificate: answer.certificate, refusal: answer.refusal, succession })
    }

    /// Takes the authority's answers, and returns the requests that still wait.
    fn sign(&mut self, answers: Vec<CertificateAnswer>) -> Vec<CertificateRequest> {
        for answer in answers {
            let mut waiting = self.askers.values_mut().filter_map(|asker| asker.waiting.as_mut());
            if let Some(waiting) = waiting.find(|waiting| waiting.request.request == answer.request) {
                waiting.answer = Some(answer);
            }
        }
        let askers = &self.askers;
        let open = |invited: bool| {
            let of_kind = askers.iter().filter(move |(who, _)| matches!(who, Identity::Invited { .. }) == invited);
            of_kind.filter_map(|(_, asker)| asker.waiting.as_ref()).filter(|waiting| waiting.answer.is_none())
        };
        // Whoever is invited has no certificate yet. The others may all wait for a new authority.
        let first = open(true).chain(open(false)).take(FETCHED_MAX);
        first.map(|waiting| waiting.request.clone()).collect()
    }

    fn trust(&self) -> Vec<Trust> {
        let one = |(who, asker): (&Identity, &Asker)| Trust {
            identity: who.to_string(),
            authorities: asker.authorities.clone(),
        };
        self.askers.iter().map(one).collect()
    }
}

pub struct CertificatesApi {
    log: Log<Replica>,
    desk: Mutex<Desk>,
    /// `None` without a data directory.
    succession_file: Option<PathBuf>,
}

impl CertificatesApi {
    pub fn new(log: Log<Replica>, data: Option<&Path>) -> Self {
        let succession_file = data.map(|data| data.join(SUCCESSION_FILE));
        let succession = succession_file.as_deref().map(read_succession).unwrap_or_default();
        Self { log, desk: Mutex::new(Desk { succession, ..Desk::default() }), succession_file }
    }

    /// Stores a change of authority. An empty one comes from a caller that knows of none.
    fn store_succession(&self, succession: Bytes) -> Result<(), Status> {
        let desk = || self.desk.lock().expect("nothing panics while it holds the requests");
        if succession.is_empty() || desk().succession == succession {
            return Ok(());
        }
        if let Some(file) = &self.succession_file {
            aside::now(|| atomic_file::write(file, &succession, &WriteOptions::default())).map_err(|error| {
                let message = format!("the coordinator cannot store the change of authority: {error}.");
                bad("BTN-0344", message, "Make its data directory writable, and repeat the command.")
            })?;
        }
        desk().succession = succession;
        Ok(())
    }
}

fn read_succession(file: &Path) -> Bytes {
    match fs::read(file) {
        Ok(succession) => succession.into(),
        Err(error) if error.kind() == ErrorKind::NotFound => Bytes::new(),
        Err(error) => {
            tracing::warn!(file = %file.display(), %error, "cannot read the change of authority; run \"baton ca sign\"");
            Bytes::new()
        }
    }
}

#[tonic::async_trait]
impl Certificates for CertificatesApi {
    async fn ask(&self, request: Request<AskRequest>) -> Result<Response<AskReply>, Status> {
        let who = of_request(&request)?;
        let mut asked = request.into_inner();
        let is_part = |part: &Bytes| !part.is_empty() && part.len() <= PART_BYTES_MAX;
        let is_request = |request: &CertificateRequest| {
            is_part(&request.certificate) && is_part(&request.request) && is_part(&request.signature)
        };
        if !asked.request.iter().all(is_request) {
            return Err(Status::invalid_argument("this is no certificate request"));
        }
        asked.authorities.retain(|authority| authority.len() <= FINGERPRINT_LENGTH);
        asked.authorities.truncate(AUTHORITIES_MAX);
        let mut desk = self.desk.lock().expect("nothing panics while it holds the requests");
        let reply = desk.ask(who, asked, Instant::now());
        reply.map(Response::new).ok_or_else(|| Status::resource_exhausted("too many certificate requests wait"))
    }

    async fn sign(&self, request: Request<SignRequest>) -> Result<Response<SignReply>, Status> {
        let (who, role) = require_operator(&request)?;
        if role < Call::Sign.least() {
            let message = format!("{who} is {role}, and this takes admin.");
            return Err(bad(
                "BTN-0305",
                message,
                "Use a certificate with that role: \"baton ca operator NAME --role admin\".",
            ));
        }
        // The access file in this coordinator's own state decides, because every coordinator keeps
        // its own requests and needs no leader for this.
        allow(&self.log, &Actor::Operator(who.as_str().to_owned()), Call::Sign, About::default())?;
        let SignRequest { answers, succession, survey } = request.into_inner();
        if succession.len() > SUCCESSION_BYTES_MAX {
            return Err(Status::invalid_argument("this is no succession of an authority"));
        }
        self.store_succession(succession)?;
        let mut desk = self.desk.lock().expect("nothing panics while it holds the requests");
        let trust = if survey { desk.trust() } else { Vec::new() };
        Ok(Response::new(SignReply { waiting: desk.sign(answers), trust }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(text: &'static str) -> CertificateRequest {
        let part = || text.as_bytes().into();
        CertificateRequest { certificate: part(), request: part(), signature: part() }
    }

    fn asks(text: &'static str) -> AskRequest {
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
    fn an_answer_waits_for_the_one_whose_request_it_answers() {
        let (mut desk, now) = (Desk::default(), Instant::now());
        let [db1, db2] =
            ["baton://agent/db1", "baton://invited/agent/db2"].map(|who| who.parse::<Identity>().expect("one"));
        let ask = |desk: &mut Desk, who: &Identity, text| {
            desk.ask(who.clone(), asks(text), now).expect("there is room").certificate
        };
        assert_eq!([ask(&mut desk, &db1, "a"), ask(&mut desk, &db2, "b")], ["", ""]);
        assert_eq!(desk.sign(Vec::new()), [request("b"), request("a")], "the invited host first");
        assert_eq!(desk.sign(vec![answer("a"), answer("nobody's")]), [request("b")]);
        assert_eq!([ask(&mut desk, &db1, "a"), ask(&mut desk, &db2, "b")], ["for a", ""]);
        // The asker has started again with a new request.
        assert_eq!(ask(&mut desk, &db1, "c"), "");
        assert_eq!(desk.sign(Vec::new()), [request("b"), request("c")]);
    }

    #[test]
    fn who_does_not_ask_again_is_forgotten() {
        let (mut desk, now) = (Desk::default(), Instant::now());
        let [db1, db2] = ["baton://agent/db1", "baton://agent/db2"].map(|who| who.parse::<Identity>().expect("one"));
        desk.ask(db1, asks("a"), now);
        desk.ask(db2, asks("b"), now + KEPT);
        assert_eq!(desk.sign(Vec::new()), [request("b")]);
    }

    #[test]
    fn who_needs_no_certificate_hears_of_a_new_authority_and_says_which_ones_it_trusts() {
        let (mut desk, now) = (Desk::default(), Instant::now());
        let db1: Identity = "baton://agent/db1".parse().expect("one");
        let asks = |authorities: &[&str]| AskRequest {
            request: None,
            authorities: authorities.iter().map(|&one| one.to_owned()).collect(),
        };
        assert_eq!(desk.ask(db1.clone(), asks(&["old"]), now), Some(AskReply::default()));
        desk.succession = Bytes::from_static(b"signed");
        let heard = desk.ask(db1, asks(&["new", "old"]), now).expect("there is room");
        assert_eq!(heard.succession, &b"signed"[..]);
        assert!(desk.sign(Vec::new()).is_empty());
        let trust = Trust { identity: "baton://agent/db1".to_owned(), authorities: asks(&["new", "old"]).authorities };
        assert_eq!(desk.trust(), [trust]);
    }
}
