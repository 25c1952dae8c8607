//! Tests of blocking calls. To simulate a hung network share, they open a FIFO that has no writer, which blocks until
//! the test releases it.

use baton_test_kit::poll::wait_for;

use super::*;

const SHORT: Duration = Duration::from_millis(50);
const LONG: Duration = Duration::from_secs(60);

/// A FIFO with no writer. Dropping it releases every thread that is blocked on it.
struct HangingFifo {
    _directory: tempfile::TempDir,
    path: PathBuf,
}

impl HangingFifo {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("pipe");
        let mode = rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR;
        rustix::fs::mknodat(rustix::fs::CWD, &path, rustix::fs::FileType::Fifo, mode, 0).expect("a pipe");
        Self { _directory: directory, path }
    }
    fn is_entered_by(&self, count: usize) -> bool {
        calls().iter().filter(|call| call.path.as_ref() == Some(&self.path)).count() == count
    }
}

impl Drop for HangingFifo {
    fn drop(&mut self) {
        // Opening read-write never blocks, and gives the blocked threads a writer.
        let _ = File::options().read(true).write(true).open(&self.path);
    }
}

/// Counts only this test's calls, because other tests may run concurrently.
fn calls_in_progress(runtime: runtime::Id) -> usize {
    calls().iter().filter(|call| call.runtime == runtime).count()
}

#[tokio::test]
async fn hung_path_does_not_block_calls_to_other_paths() {
    let pipe = HangingFifo::new();
    let path = pipe.path.clone();
    let hangs = run_blocking_call(SHORT, move |call| call.read(&path));
    // This future runs on the caller's thread, which shows that the hung call does not block that thread.
    let other_work = wait_for(|| pipe.is_entered_by(1));
    let (result, ()) = tokio::join!(hangs, other_work);
    assert_eq!(result.map(drop), Err(BlockingCallError::Hung(pipe.path.clone())));

    let path = pipe.path.join("below");
    let result = run_blocking_call(SHORT, move |call| call.read(&path))
        .await
        .expect("it does not hang")
        .expect_err("a path below a hung path times out");
    assert_eq!(result.kind(), io::ErrorKind::TimedOut, "{result}");
    assert!(hung_path_fault(&result, "").is_some_and(|fault| fault.code == "BTN-0467"));

    let path = pipe.path.with_file_name("beside");
    let result = run_blocking_call(LONG, move |call| call.enter(&path)).await.expect("it does not hang");
    assert!(result.is_ok(), "{result:?}");

    drop(File::options().read(true).write(true).open(&pipe.path).expect("opened"));
    wait_for(|| pipe.is_entered_by(0)).await;
}

#[tokio::test]
async fn blocking_call_can_skip_hung_path_on_retry() {
    let pipe = HangingFifo::new();
    let path = pipe.path.clone();
    let result = run_skipping_hung_paths(SHORT, move |call| call.read(&path).err().map(|error| error.kind())).await;
    assert_eq!(result, Ok(Some(io::ErrorKind::TimedOut)));
}

#[tokio::test]
async fn hung_paths_are_checked_concurrently() {
    let pipes = [HangingFifo::new(), HangingFifo::new(), HangingFifo::new()];
    let paths = pipes.iter().map(|pipe| pipe.path.clone()).collect();
    let detection = detect_hung_paths(LONG, paths, |call: &BlockingCallHandle, path: PathBuf| drop(call.read(&path)));
    tokio::select! {
        () = detection => panic!("the calls should hang"),
        () = wait_for(|| pipes.iter().all(|pipe| pipe.is_entered_by(1))) => {}
    }
}

#[tokio::test]
async fn reader_waits_for_write_to_same_path() {
    let pipe = HangingFifo::new();
    let (path, done) = (pipe.path.clone(), pipe.path.with_file_name("done"));
    let writer = {
        let (path, done) = (path.clone(), done.clone());
        run_blocking_call(LONG, move |call| {
            call.write(&path)?;
            drop(File::open(&path)?);
            File::create(done)
        })
    };
    let reader = async {
        wait_for(|| pipe.is_entered_by(1)).await;
        run_blocking_call(LONG, move |call| call.enter(&path).map(|()| done.exists())).await
    };
    let release = async {
        wait_for(|| pipe.is_entered_by(2)).await;
        File::options().read(true).write(true).open(&pipe.path)
    };
    let (changed, seen, opened) = tokio::join!(writer, reader, release);
    assert!(changed.expect("the writer finishes").is_ok() && opened.is_ok());
    assert!(seen.expect("it ends").expect("the path is accessible"), "the path was read before the write finished");
}

#[tokio::test]
async fn blocking_call_cannot_write_after_caller_stops_waiting() {
    let pipe = HangingFifo::new();
    let (result, receiver) = mpsc::channel();
    let path = pipe.path.clone();
    let late = run_blocking_call(LONG, move |call| {
        let _ = call.read(&path);
        let _ = result.send(call.write(&path).is_ok());
    });
    tokio::select! {
        _ = late => panic!("the call should hang"),
        () = wait_for(|| pipe.is_entered_by(1)) => {}
    }
    drop(pipe);
    assert_eq!(receiver.recv_timeout(LONG), Ok(false));
}

#[tokio::test]
async fn cancelling_hung_read_lets_next_large_file_read_start() {
    let (pipe, runtime) = (HangingFifo::new(), runtime::Handle::current().id());
    let path = pipe.path.clone();
    let first = run_blocking_call(LONG, move |call| call.acquire_large_file_slot().and_then(|()| call.read(&path)));
    let second = async {
        wait_for(|| pipe.is_entered_by(1)).await;
        run_blocking_call(LONG, |call| call.acquire_large_file_slot()).await
    };
    let mut second = Box::pin(second);
    tokio::select! {
        _ = first => panic!("the first call should hang"),
        _ = &mut second => panic!("the second call should wait for the first"),
        () = wait_for(|| calls_in_progress(runtime) == 2) => {}
    }
    // The first call still hangs, but its future has been dropped, so the second call no longer waits for it.
    assert!(second.await.expect("the second call finishes").is_ok());
}

#[tokio::test]
async fn new_blocking_call_is_rejected_at_thread_limit() {
    let pipe = HangingFifo::new();
    let mut hanging = tokio::task::JoinSet::new();
    for _ in 0..CALLS_MAX {
        let path = pipe.path.clone();
        hanging.spawn(run_blocking_call(LONG, move |_| File::open(path)));
    }
    let runtime = runtime::Handle::current().id();
    wait_for(|| calls_in_progress(runtime) == CALLS_MAX).await;
    assert_eq!(run_blocking_call(LONG, |_| ()).await, Err(BlockingCallError::TooManyCalls));
    assert_eq!(Fault::from(BlockingCallError::TooManyCalls).code, "BTN-0468");
}
