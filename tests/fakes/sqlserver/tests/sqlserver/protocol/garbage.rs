//! Tests that malformed client input causes no panic and no oversized allocation, and that the server still serves the
//! next client.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::time::{Duration, Instant as StdInstant};

use baton_sqlserver::tds::ServerEncryptionMode;
use baton_sqlserver::tds::login::Login7Message;
use baton_sqlserver::tds::packet::{self, TdsMessageAssembler};
use baton_sqlserver::tds::prelogin::PreloginRequest;
use baton_sqlserver::tds::prepared::PreparedStatements;
use baton_sqlserver::tds::request;
use bytes::BytesMut;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::{Config, TestRunner};
use tokio::io::AsyncWriteExt as _;

use super::raw::{self, BATCH, END, LOGIN, PRELOGIN, RawTdsClient, batch_body, login_body, prelogin_body};
use super::requests::target;
use super::stub_engine::{PASSWORD, StubTdsServer, USER};
use super::values;
use crate::clients::{ALL, run};

/// An allocator that records the largest allocation of the current thread.
struct TrackingAllocator;

thread_local! {
    static LARGEST: Cell<usize> = const { Cell::new(0) };
}

fn record_allocation(size: usize) {
    // Use `try_with`, because thread-local storage may already be destroyed while a thread exits.
    let _ = LARGEST.try_with(|largest| largest.set(largest.get().max(size)));
}

// SAFETY: all calls are forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for TrackingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record_allocation(layout.size());
        // SAFETY: the caller guarantees what the system's allocator requires.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        record_allocation(layout.size());
        // SAFETY: as above.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        record_allocation(size);
        // SAFETY: as above.
        unsafe { System.realloc(pointer, layout, size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: TrackingAllocator = TrackingAllocator;

/// Runs every decoder on the input and checks that the largest allocation is bounded by its size.
fn decode(bytes: &[u8]) {
    // The allocation limit is a generous multiple of the input size, because decoding expands data. UTF-16 text can
    // grow by half, vectors double their capacity, and decoded calls and parameters are larger than their encodings.
    let limit = bytes.len() * 64 + 16 * 1024;
    LARGEST.set(0);
    let _ = PreloginRequest::decode(bytes);
    if let Ok(login) = Login7Message::decode(bytes) {
        let login = login.login(false);
        assert!(login.user.len() + login.password.len() <= bytes.len() * 4);
    }
    let _ = request::batch(bytes);
    let _ = request::transaction(bytes).map(|transaction| transaction.statement());
    if let Ok(calls) = request::calls(bytes) {
        let mut prepared = PreparedStatements::default();
        for call in calls {
            prepared.resolve_call(call);
        }
    }
    let mut received = BytesMut::from(bytes);
    let mut assembly = TdsMessageAssembler::new(1 << 16);
    while let Ok(Some(packet)) = packet::split(&mut received) {
        if assembly.add(packet).is_err() {
            break;
        }
    }
    assert!(LARGEST.get() <= limit, "{} bytes were allocated for {}", LARGEST.get(), bytes.len());
}

/// Well-formed messages used as seeds for mutation.
fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = vec![
        prelogin_body(),
        login_body(USER, PASSWORD),
        batch_body("SELECT 1"),
        raw::packet(BATCH, END, &batch_body("SELECT 1")),
    ];
    seeds.extend(values::calls());
    seeds
}

/// Arbitrary bytes, or a well-formed message that is mutated, truncated or partly duplicated.
fn fuzzed_message() -> impl Strategy<Value = Vec<u8>> {
    let changed =
        (proptest::sample::select(seeds()), vec((any::<prop::sample::Index>(), any::<u8>()), 0..8), any::<u8>())
            .prop_flat_map(|(mut bytes, changes, kind)| {
                for (index, byte) in changes {
                    let index = index.index(bytes.len());
                    bytes[index] = byte;
                }
                if kind % 4 == 0 {
                    let half = bytes.len() / 2;
                    bytes.extend_from_within(half..);
                }
                let length = bytes.len();
                (Just(bytes), if kind % 3 == 0 { 0..length + 1 } else { length..length + 1 })
            })
            .prop_map(|(mut bytes, length)| {
                bytes.truncate(length);
                bytes
            });
    prop_oneof![vec(any::<u8>(), 0..600), changed]
}

#[test]
fn decoders_never_panic_on_fuzzed_input() {
    let mut runner = TestRunner::new(Config { cases: 4000, failure_persistence: None, ..Config::default() });
    runner
        .run(&fuzzed_message(), |bytes| {
            decode(&bytes);
            Ok(())
        })
        .unwrap();
}

#[test]
#[ignore = "takes a minute"]
fn decoders_survive_sixty_seconds_of_fuzzing() {
    let began = StdInstant::now();
    while began.elapsed() < Duration::from_secs(60) {
        let mut runner = TestRunner::new(Config { cases: 20_000, failure_persistence: None, ..Config::default() });
        runner
            .run(&fuzzed_message(), |bytes| {
                decode(&bytes);
                Ok(())
            })
            .unwrap();
    }
}

#[test]
fn unmodified_fuzz_seed_messages_decode_successfully() {
    // Check that the fuzzing seeds are valid, because mutating invalid ones would exercise little of the decoders.
    PreloginRequest::decode(&prelogin_body()).unwrap();
    Login7Message::decode(&login_body(USER, PASSWORD)).unwrap();
    request::batch(&batch_body("SELECT 1")).unwrap();
    for call in values::calls() {
        request::calls(&call).unwrap();
    }
}

/// The point at which a client starts sending garbage.
#[derive(Debug, Clone, Copy)]
enum GarbageInjectionPoint {
    BeforePrelogin,
    AfterPrelogin,
    AfterLogin,
    DuringRequest,
}

#[tokio::test]
async fn server_still_serves_clients_after_receiving_garbage_input() {
    let instance = StubTdsServer::start(ServerEncryptionMode::Available, None).await;
    let mut runner = TestRunner::deterministic();
    let garbage = |runner: &mut TestRunner| fuzzed_message().new_tree(runner).unwrap().current();
    for round in 0..100 {
        let stage = [
            GarbageInjectionPoint::BeforePrelogin,
            GarbageInjectionPoint::AfterPrelogin,
            GarbageInjectionPoint::AfterLogin,
            GarbageInjectionPoint::DuringRequest,
        ][round % 4];
        let mut raw = match stage {
            GarbageInjectionPoint::AfterLogin | GarbageInjectionPoint::DuringRequest => {
                RawTdsClient::log_in(&instance).await
            }
            GarbageInjectionPoint::BeforePrelogin | GarbageInjectionPoint::AfterPrelogin => {
                RawTdsClient::connect(&instance).await
            }
        };
        match stage {
            GarbageInjectionPoint::AfterPrelogin => {
                raw.send(&raw::packet(PRELOGIN, END, &prelogin_body())).await;
                raw.reply().await;
            }
            GarbageInjectionPoint::DuringRequest => raw.send(&raw::packet(BATCH, END, &batch_body("WAIT ROWS"))).await,
            GarbageInjectionPoint::BeforePrelogin | GarbageInjectionPoint::AfterLogin => {}
        }
        let kind = [BATCH, 0x03, 0x0E, LOGIN, PRELOGIN, 0x16][round / 4 % 6];
        let bytes = garbage(&mut runner);
        // Ignore write errors, because the server may close the connection as soon as it sees the garbage.
        let _ = raw.socket.write_all(&raw::packet(kind, END, &bytes)).await;
        let _ = raw.socket.write_all(&bytes).await;
        let _ = raw.socket.shutdown().await;
        assert!(raw.is_closed().await, "{stage:?} {kind:#x} {bytes:02x?}");
    }
    instance.engine.wait_until("logout of all sessions", |_| instance.engine.sessions().is_empty()).await;
    for client in ALL {
        let answers = run(client, &target(&instance), ["SELECT 1"]).await.unwrap();
        assert_eq!(answers[0].as_ref().unwrap().value(), &serde_json::json!(1));
    }
}

#[tokio::test]
async fn malformed_request_returns_error_without_closing_session() {
    let instance = StubTdsServer::start(ServerEncryptionMode::Available, None).await;
    let mut raw = RawTdsClient::log_in(&instance).await;
    let mut unknown_type = values::headers();
    unknown_type.extend([0xFF, 0xFF, 10, 0, 0, 0, 0, 0, 0xF3, 1, 2, 3]);
    let requests: [(u8, Vec<u8>, i32); 6] = [
        (BATCH, vec![1, 2, 3], 4002),
        (BATCH, [values::headers(), vec![0x41]].concat(), 4002),
        (0x03, vec![], 4002),
        (0x03, unknown_type, 8009),
        (0x0E, [values::headers(), vec![99, 0]].concat(), 4002),
        (0x07, vec![0x81, 0, 0], 50_000),
    ];
    for (kind, body, number) in requests {
        raw.send(&raw::packet(kind, END, &body)).await;
        let reply = raw.reply().await;
        assert_eq!(
            (reply[0], i32::from_le_bytes(reply[3..7].try_into().unwrap())),
            (0xAA, number),
            "{kind:#x} {body:02x?}"
        );
        assert_eq!(raw::done_status(&reply) & 0x02, 0x02);
    }
    assert_eq!(raw::done_status(&raw.query("SELECT 1").await) & 0x02, 0);
}

#[tokio::test]
async fn oversized_request_closes_connection() {
    let options = baton_sqlserver::tds::TdsServerOptions { message_bytes_max: 1 << 16, ..Default::default() };
    let instance = StubTdsServer::with(options).await;
    let mut raw = RawTdsClient::log_in(&instance).await;
    for _ in 0..100 {
        let _ = raw.socket.write_all(&raw::packet(BATCH, 0, &[0x20; 4088])).await;
    }
    assert!(raw.is_closed().await);
    assert!(instance.engine.batches().is_empty());
}
