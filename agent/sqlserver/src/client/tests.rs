//! Session tests against a scripted server that speaks real TDS. They cover failures before and during a statement.

use std::sync::{Arc, Mutex};

use baton_sqlserver::{
    interface::{
        ResultSetColumn, SqlBackend, SqlLoginRequest, SqlLoginResult, SqlResponsePart, SqlServerMessage, SqlSessionId,
        SqlSessionRequest, SqlType, SqlValue,
    },
    tds::{self, ServerCertificate, ServerEncryptionMode, TdsServerOptions, prelogin},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
    sync::mpsc,
};
use tokio_util::sync::CancellationToken;

use super::*;

const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// How the scripted server handles logins.
enum ScriptedLoginBehavior {
    Open,
    Refuses(i32, &'static str),
    Routes(&'static str),
}

struct ScriptedSqlServer {
    login_behavior: ScriptedLoginBehavior,
    statements: Mutex<Vec<String>>,
    /// Cancelling this token terminates the newest session, like SQL Server's KILL.
    kill_session: Mutex<CancellationToken>,
    attention: CancellationToken,
}

fn message(number: i32, class: u8, text: &str) -> SqlServerMessage {
    SqlServerMessage { number, state: 1, class, text: text.to_owned(), procedure: String::new(), line: 1 }
}

#[async_trait::async_trait]
impl SqlBackend for ScriptedSqlServer {
    fn name(&self) -> &str {
        "SQL7"
    }

    async fn log_in(&self, login: SqlLoginRequest) -> SqlLoginResult {
        match &self.login_behavior {
            ScriptedLoginBehavior::Open => SqlLoginResult::Accepted {
                spid: 57,
                database: if login.database.is_empty() { "master".to_owned() } else { login.database },
                messages: Vec::new(),
                disconnect: {
                    let cut = CancellationToken::new();
                    *self.kill_session.lock().expect("not poisoned") = cut.clone();
                    cut
                },
            },
            ScriptedLoginBehavior::Refuses(number, text) => {
                SqlLoginResult::Refused(vec![message(*number, 14, text), message(18456, 14, "Login failed.")])
            }
            ScriptedLoginBehavior::Routes(host) => SqlLoginResult::Routed { host: (*host).to_owned(), port: 1433 },
        }
    }

    async fn execute(
        &self,
        _: SqlSessionId,
        request: SqlSessionRequest,
        answers: mpsc::Sender<SqlResponsePart>,
        cancelled: CancellationToken,
    ) {
        let text = match request {
            SqlSessionRequest::Batch(text) => text,
            SqlSessionRequest::Procedure { parameters, .. } => match parameters.first().map(|one| &one.value) {
                Some(SqlValue::Text(text)) => text.clone(),
                other => panic!("sp_executesql without a statement: {other:?}"),
            },
        };
        self.statements.lock().expect("not poisoned").push(text.clone());
        let done = |failed| SqlResponsePart::Done { rows: None, failed };
        let script = match text.as_str() {
            text if text.contains("@@SERVERNAME") => vec![
                SqlResponsePart::Columns(vec![
                    ResultSetColumn {
                        name: "server_name".to_owned(),
                        kind: SqlType::NVarChar { length: 128 },
                        nullable: true,
                    },
                    ResultSetColumn { name: "session_id".to_owned(), kind: SqlType::SmallInt, nullable: false },
                ]),
                SqlResponsePart::Row(vec![SqlValue::Text("SQL7".to_owned()), SqlValue::SmallInt(57)]),
                SqlResponsePart::Done { rows: Some(1), failed: false },
            ],
            "KILLED" => {
                self.kill_session.lock().expect("not poisoned").cancel();
                std::future::pending::<()>().await;
                Vec::new()
            }
            "CUT" => vec![SqlResponsePart::Disconnect],
            "DENIED" => vec![
                SqlResponsePart::Message(message(
                    300,
                    14,
                    "VIEW SERVER STATE permission was denied on object 'server'.",
                )),
                done(true),
            ],
            "PAIR" => vec![
                SqlResponsePart::Message(message(3101, 16, "Exclusive access could not be obtained.")),
                SqlResponsePart::Message(message(3013, 16, "RESTORE DATABASE is terminating abnormally.")),
                done(true),
            ],
            "SLOW" => {
                cancelled.cancelled().await;
                self.attention.cancel();
                vec![done(false)]
            }
            "FROZEN" => {
                std::future::pending::<()>().await;
                Vec::new()
            }
            _ => vec![SqlResponsePart::Done { rows: Some(3), failed: false }],
        };
        for answer in script {
            // Ignore send errors, because in some tests the client has already disconnected.
            let _ = answers.send(answer).await;
        }
    }

    async fn reset(&self, _: SqlSessionId) {}
    async fn log_out(&self, _: SqlSessionId) {}
}

struct TestSqlServerInstance {
    server: Arc<ScriptedSqlServer>,
    port: u16,
    shutdown: CancellationToken,
}

impl Drop for TestSqlServerInstance {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

impl TestSqlServerInstance {
    async fn start(
        login_behavior: ScriptedLoginBehavior,
        encryption: ServerEncryptionMode,
        certificate: Option<ServerCertificate>,
    ) -> Self {
        let server = Arc::new(ScriptedSqlServer {
            login_behavior,
            statements: Mutex::default(),
            kill_session: Mutex::default(),
            attention: CancellationToken::new(),
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let shutdown = CancellationToken::new();
        let options = TdsServerOptions { encryption, certificate, ..TdsServerOptions::default() };
        tokio::spawn(tds::serve(listener, Arc::clone(&server) as Arc<dyn SqlBackend>, options, shutdown.clone()));
        Self { server, port, shutdown }
    }

    async fn open() -> Self {
        Self::without_tls(ScriptedLoginBehavior::Open).await
    }

    async fn without_tls(login_behavior: ScriptedLoginBehavior) -> Self {
        Self::start(login_behavior, ServerEncryptionMode::None, None).await
    }

    fn target(&self) -> SqlServerConnectionTarget {
        SqlServerConnectionTarget {
            host: "127.0.0.1".to_owned(),
            port: self.port,
            database: "master".to_owned(),
            instance_name: None,
            authentication: super::SqlServerAuthentication::SqlLogin,
            user: "baton".to_owned(),
            password: Some(Secret::new("Geheim-1".to_owned())),
            encryption: SqlServerEncryptionMode::Off,
            instance: Some("SQL7".to_owned()),
            connect_timeout: Duration::from_secs(5),
        }
    }

    async fn session(&self) -> SqlServerSession {
        SqlServerSession::open(&self.target(), &limits()).await.expect("a session")
    }
}

fn limits() -> DeadlineAndCancellation {
    DeadlineAndCancellation::detached(TEST_TIMEOUT)
}

async fn open_error(target: &SqlServerConnectionTarget) -> SqlServerError {
    match SqlServerSession::open(target, &limits()).await {
        Ok(_) => panic!("connecting to {target} unexpectedly succeeded"),
        Err(error) => error,
    }
}

#[tokio::test]
async fn login_error_reports_first_server_error_number() {
    let instance =
        TestSqlServerInstance::without_tls(ScriptedLoginBehavior::Refuses(18456, "Login failed for user 'baton'."))
            .await;
    let error = open_error(&instance.target()).await;
    assert!(matches!(&error, SqlServerError::Login { server_error, .. } if server_error.number == 18456), "{error}");
    for part in ["SQL7 at 127.0.0.1", "login baton", "18456"] {
        assert!(error.to_string().contains(part), "{part:?} in {error}");
    }
    assert!(!format!("{error:?} {:?}", instance.target()).contains("Geheim"), "no password in what is shown");
    let closed =
        TestSqlServerInstance::without_tls(ScriptedLoginBehavior::Refuses(4060, "Cannot open database \"POM\".")).await;
    let error = open_error(&closed.target()).await;
    assert_eq!(error.number(), Some(4060), "the reason, not the 18456 that follows it: {error}");
}

#[tokio::test]
async fn listener_redirect_is_not_followed() {
    let instance = TestSqlServerInstance::without_tls(ScriptedLoginBehavior::Routes("SQL9")).await;
    let error = open_error(&instance.target()).await;
    assert!(matches!(&error, SqlServerError::Routed { to, .. } if to == "SQL9:1433"), "{error}");
}

#[tokio::test]
async fn unexpected_instance_name_is_rejected() {
    let instance = TestSqlServerInstance::open().await;
    let error = open_error(&SqlServerConnectionTarget { instance: Some("SQL1".to_owned()), ..instance.target() }).await;
    assert!(
        matches!(&error, SqlServerError::OtherInstance { expected, found, .. } if expected == "SQL1" && found == "SQL7"),
        "{error}"
    );
    let session = SqlServerSession::open(
        &SqlServerConnectionTarget { instance: Some("sql7".to_owned()), ..instance.target() },
        &limits(),
    )
    .await;
    assert_eq!(session.map(|session| session.id()).ok(), Some(57), "names are compared without regard to case");
}

#[tokio::test]
async fn closed_port_or_silent_server_is_reported_as_unreachable() {
    let instance = TestSqlServerInstance::open().await;
    let gone = SqlServerConnectionTarget { port: 1, ..instance.target() };
    assert!(matches!(open_error(&gone).await, SqlServerError::Unreachable { .. }));
    let unresponsive = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = unresponsive.local_addr().expect("an address").port();
    let short_timeout =
        SqlServerConnectionTarget { port, connect_timeout: Duration::from_millis(200), ..instance.target() };
    let error = open_error(&short_timeout).await;
    assert!(matches!(&error, SqlServerError::Unreachable { reason, .. } if reason.contains("200ms")), "{error}");
}

#[tokio::test]
async fn killed_session_makes_statement_outcome_unknown() {
    let instance = TestSqlServerInstance::open().await;
    for (statement, number) in [("KILLED", Some(596)), ("CUT", None)] {
        let mut session = instance.session().await;
        let error = session.batch(statement).await.expect_err("the session ended");
        assert!(
            matches!(&error, SqlServerError::Broken { number: seen, .. } if *seen == number),
            "{statement}: {error}"
        );
        assert!(error.is_uncertain() && session.is_closed(), "{statement}");
        let again = session.batch("ANYTHING").await.expect_err("the session is closed");
        assert!(matches!(again, SqlServerError::Broken { .. }), "{again}");
    }
}

#[tokio::test]
async fn failed_statement_reports_first_error_and_keeps_session() {
    let instance = TestSqlServerInstance::open().await;
    let mut session = instance.session().await;
    let error = session.batch("DENIED").await.expect_err("refused");
    assert!(
        matches!(&error, SqlServerError::Statement { server_error, .. } if server_error.number == 300)
            && !error.is_uncertain(),
        "{error}"
    );
    assert_eq!(
        session.batch("PAIR").await.expect_err("refused").number(),
        Some(3101),
        "the follow-up error 3013 is not reported"
    );
    assert_eq!(session.execute("UPDATE", &["x".into()]).await.expect("executed"), 3);
}

#[tokio::test]
async fn timed_out_statement_is_cancelled_on_server() {
    let instance = TestSqlServerInstance::open().await;
    let mut session = instance.session().await;
    session.set_limits(DeadlineAndCancellation {
        cancel: CancellationToken::new(),
        deadline: Instant::now() + Duration::from_millis(100),
    });
    let error = session.batch("SLOW").await.expect_err("too slow");
    assert!(matches!(error, SqlServerError::TimedOut { .. }), "{error}");
    timeout(TEST_TIMEOUT, instance.server.attention.cancelled())
        .await
        .expect("the server received the attention signal");
    session.set_limits(limits());
    session.batch("NEXT").await.expect("the session can be used again");
    assert_eq!(instance.server.statements.lock().expect("not poisoned").last().map(String::as_str), Some("NEXT"));
}

#[tokio::test]
async fn cancelling_statement_on_frozen_server_closes_session() {
    let instance = TestSqlServerInstance::open().await;
    let mut session = instance.session().await;
    let cancel = CancellationToken::new();
    session.set_limits(DeadlineAndCancellation { cancel: cancel.clone(), deadline: Instant::now() + TEST_TIMEOUT });
    let received = || instance.server.statements.lock().expect("not poisoned").iter().any(|text| text == "FROZEN");
    let cancelling = async {
        baton_test_kit::poll::wait_for(received).await;
        cancel.cancel();
    };
    let started = Instant::now();
    let (answer, ()) = tokio::join!(session.batch("FROZEN"), cancelling);
    let error = answer.expect_err("cancelled");
    assert!(matches!(error, SqlServerError::Cancelled { .. }), "{error}");
    assert!(session.is_closed() && started.elapsed() < TEST_TIMEOUT / 2, "after {:?}", started.elapsed());
}

/// A proxy in front of an instance that forwards everything and records what clients send.
struct RecordingProxy {
    port: u16,
    recorded: Arc<Mutex<Vec<u8>>>,
}

impl RecordingProxy {
    async fn in_front_of(instance: &TestSqlServerInstance) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let recorded = Arc::new(Mutex::new(Vec::new()));
        let (behind, recording) = (instance.port, Arc::clone(&recorded));
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let server = TcpStream::connect(("127.0.0.1", behind)).await.expect("the instance");
                tokio::spawn(forward(client, server, Arc::clone(&recording)));
            }
        });
        Self { port, recorded }
    }

    fn saw_plaintext(&self, text: &str) -> bool {
        let text: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        self.recorded.lock().expect("not poisoned").windows(text.len()).any(|seen| seen == text)
    }
}

async fn forward(client: TcpStream, server: TcpStream, recording: Arc<Mutex<Vec<u8>>>) {
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_server, mut to_server) = server.into_split();
    let upstream = async {
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = from_client.read(&mut buffer).await {
            recording.lock().expect("not poisoned").extend_from_slice(&buffer[..count]);
            if to_server.write_all(&buffer[..count]).await.is_err() {
                break;
            }
        }
        let _ = to_server.shutdown().await;
    };
    let downstream = async {
        let _ = tokio::io::copy(&mut from_server, &mut to_client).await;
        let _ = to_client.shutdown().await;
    };
    tokio::join!(upstream, downstream);
}

#[tokio::test]
async fn password_is_encrypted_if_server_supports_tls_even_with_tls_off() {
    for (offered, readable) in [
        (ServerEncryptionMode::Available, false),
        (ServerEncryptionMode::Forced, false),
        (ServerEncryptionMode::None, true),
    ] {
        let instance = TestSqlServerInstance::start(ScriptedLoginBehavior::Open, offered, None).await;
        let listener = RecordingProxy::in_front_of(&instance).await;
        let target = SqlServerConnectionTarget { port: listener.port, ..instance.target() };
        assert_eq!(target.encryption, SqlServerEncryptionMode::Off);
        for _ in 0..2 {
            let opened = SqlServerSession::open(&target, &limits()).await;
            assert_eq!(opened.map(|session| session.id()).map_err(|error| error.to_string()), Ok(57), "{offered:?}");
        }
        assert_eq!(listener.saw_plaintext("baton"), readable, "{offered:?}");
    }
}

/// Starts a server that aborts the TLS handshake: after receiving the client's cipher list, it sends the bytes in
/// `last` and disconnects.
async fn start_server_without_common_cipher(last: &'static [u8]) -> u16 {
    async fn packet(client: &mut TcpStream) -> std::io::Result<()> {
        let mut header = [0; 8];
        client.read_exact(&mut header).await?;
        let mut body = vec![0; usize::from(u16::from_be_bytes([header[2], header[3]])) - header.len()];
        client.read_exact(&mut body).await.map(|_| ())
    }
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("an address").port();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let reply = prelogin::reply(prelogin::PreloginEncryptionOption::On, false);
            let length = u16::try_from(reply.len() + 8).expect("a short answer").to_be_bytes();
            let mut answer = vec![4, 1, length[0], length[1], 0, 0, 1, 0];
            answer.extend_from_slice(&reply);
            packet(&mut client).await.expect("a prelogin");
            client.write_all(&answer).await.expect("reply sent");
            packet(&mut client).await.expect("the client's cipher list");
            client.write_all(last).await.expect("reply sent");
        }
    });
    port
}

#[tokio::test]
async fn cipher_mismatch_is_distinguished_from_unreachable_server() {
    /// A TLS alert in its own packet: handshake_failure.
    const ALERT: &[u8] = &[0x12, 1, 0, 15, 0, 0, 0, 0, 0x15, 3, 3, 0, 2, 2, 40];
    let instance = TestSqlServerInstance::open().await;
    for last in [ALERT, &[]] {
        let port = start_server_without_common_cipher(last).await;
        let error = open_error(&SqlServerConnectionTarget {
            port,
            encryption: SqlServerEncryptionMode::Trust,
            ..instance.target()
        })
        .await;
        assert!(matches!(error, SqlServerError::Handshake { .. }), "{last:?}: {error}");
        assert_eq!(error.class(), number::SqlServerErrorClass::Retry, "a server that is shutting down looks the same");
    }
}

#[tokio::test]
async fn ntlm_failure_is_distinguished_from_unreachable_server() {
    use std::io::ErrorKind;

    use super::SqlServerAuthentication::{AgentAccount, SqlLogin};

    let instance = TestSqlServerInstance::open().await;
    for (authentication, kind, is_ntlm) in [
        (AgentAccount, ErrorKind::Other, true),
        (AgentAccount, ErrorKind::UnexpectedEof, false),
        (SqlLogin, ErrorKind::Other, false),
    ] {
        let target = SqlServerConnectionTarget { authentication, ..instance.target() };
        let error = SqlServerError::from_login_error(&target.label(), &target, std::io::Error::from(kind).into());
        assert_eq!(matches!(error, SqlServerError::Ntlm { .. }), is_ntlm, "{error}");
    }
}

struct SqlServerTestCa {
    directory: tempfile::TempDir,
}

impl SqlServerTestCa {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: String| std::fs::write(directory.path().join(name), text).expect("written");
        let key = rcgen::KeyPair::generate().expect("a key");
        let mut parameters = rcgen::CertificateParams::default();
        parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        write("ca.pem", parameters.self_signed(&key).expect("signed").pem());
        let issuer = rcgen::Issuer::new(parameters, key);
        let key = rcgen::KeyPair::generate().expect("a key");
        let server = rcgen::CertificateParams::new(["sql7.example".to_owned()]).expect("a name");
        write("server.pem", server.signed_by(&key, &issuer).expect("signed").pem());
        write("server.key", key.serialize_pem());
        Self { directory }
    }

    fn certificate(&self) -> ServerCertificate {
        ServerCertificate::read(&self.directory.path().join("server.pem"), &self.directory.path().join("server.key"))
            .expect("read")
    }

    fn verification_for(&self, name: Option<&str>) -> super::CertificateVerificationSettings {
        let ca_file = self.directory.path().join("ca.pem").to_str().expect("text").to_owned();
        super::CertificateVerificationSettings { ca_file: Some(ca_file), name: name.map(str::to_owned) }
    }
}

#[tokio::test]
async fn server_certificate_must_have_trusted_ca_and_matching_name() {
    let ours = SqlServerTestCa::new();
    let theirs = SqlServerTestCa::new();
    let instance = TestSqlServerInstance::start(
        ScriptedLoginBehavior::Open,
        ServerEncryptionMode::Available,
        Some(ours.certificate()),
    )
    .await;
    let with = |encryption: SqlServerEncryptionMode| SqlServerConnectionTarget { encryption, ..instance.target() };
    for good in [
        SqlServerEncryptionMode::Verify(ours.verification_for(Some("sql7.example"))),
        SqlServerEncryptionMode::Strict(ours.verification_for(Some("sql7.example"))),
        SqlServerEncryptionMode::Trust,
    ] {
        let opened = SqlServerSession::open(&with(good.clone()), &limits()).await;
        assert_eq!(opened.map(|session| session.id()).map_err(|error| error.to_string()), Ok(57), "{good:?}");
    }
    for bad in [
        SqlServerEncryptionMode::Verify(ours.verification_for(None)),
        SqlServerEncryptionMode::Verify(ours.verification_for(Some("sql8.example"))),
        SqlServerEncryptionMode::Verify(theirs.verification_for(Some("sql7.example"))),
        SqlServerEncryptionMode::Strict(theirs.verification_for(Some("sql7.example"))),
        SqlServerEncryptionMode::Verify(super::CertificateVerificationSettings::default()),
    ] {
        let error = open_error(&with(bad.clone())).await;
        assert!(matches!(error, SqlServerError::Insecure { .. }), "{bad:?}: {error}");
        assert!(!error.to_string().contains("trust_cert"), "no advice about the client's own settings: {error}");
    }
    let nowhere = super::CertificateVerificationSettings { ca_file: Some("/nowhere/ca.pem".to_owned()), name: None };
    assert!(matches!(open_error(&with(SqlServerEncryptionMode::Verify(nowhere))).await, SqlServerError::CaFile { .. }));
    let plain = TestSqlServerInstance::open().await;
    let error =
        open_error(&SqlServerConnectionTarget { encryption: SqlServerEncryptionMode::Trust, ..plain.target() }).await;
    assert!(matches!(error, SqlServerError::Insecure { .. }), "a server without TLS: {error}");
}
