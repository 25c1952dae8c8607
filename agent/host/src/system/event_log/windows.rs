//! Writes events to the Windows event log from a dedicated thread.

use std::{
    io, ptr,
    sync::{
        LazyLock,
        mpsc::{self, SyncSender},
    },
    thread,
    time::Duration,
};

use windows_sys::Win32::System::EventLog::{
    DeregisterEventSource, EVENTLOG_ERROR_TYPE, EVENTLOG_WARNING_TYPE, RegisterEventSourceW, ReportEventW,
};

use super::{AgentEvent, AgentEventKind, SOURCE};

const QUEUE_CAPACITY: usize = 256;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

enum EventLogRequest {
    Write(AgentEvent),
    /// Dropping the sender signals that all earlier events are written.
    Flush(SyncSender<()>),
}

static QUEUE: LazyLock<SyncSender<EventLogRequest>> = LazyLock::new(|| {
    let (sender, requests) = mpsc::sync_channel(QUEUE_CAPACITY);
    let writer = thread::Builder::new().name("event-log".to_owned()).spawn(move || {
        for request in requests {
            match request {
                EventLogRequest::Write(event) => write(&event)
                    .unwrap_or_else(|error| tracing::warn!(%error, event.text, "cannot write to the event log")),
                EventLogRequest::Flush(written) => drop(written),
            }
        }
    });
    if let Err(error) = writer {
        tracing::warn!(%error, "cannot start the event log thread");
    }
    sender
});

/// Queues the event. Never blocks, so that a hung event log service cannot delay fencing.
pub fn report(event: AgentEvent) {
    if let Err(error) = QUEUE.try_send(EventLogRequest::Write(event)) {
        tracing::warn!(%error, "cannot queue an event for the event log");
    }
}

/// Waits briefly until the queued events are written. Call it before the process exits.
pub fn flush() {
    let (written, wait) = mpsc::sync_channel(0);
    if QUEUE.try_send(EventLogRequest::Flush(written)).is_ok() {
        // The caller exits in either case.
        let _ = wait.recv_timeout(FLUSH_TIMEOUT);
    }
}

fn write(event: &AgentEvent) -> io::Result<()> {
    let level = match event.kind {
        AgentEventKind::AgentFailed | AgentEventKind::StopFailed => EVENTLOG_ERROR_TYPE,
        AgentEventKind::LeaseExpired | AgentEventKind::StopStarted | AgentEventKind::StopEnded => EVENTLOG_WARNING_TYPE,
    };
    let [source, text] = [SOURCE, &event.text].map(|text| text.encode_utf16().chain([0]).collect::<Vec<u16>>());
    // SAFETY: the name is NUL-terminated.
    let log = unsafe { RegisterEventSourceW(ptr::null(), source.as_ptr()) };
    if log.is_null() {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the log is open, and its one text is NUL-terminated.
    let written =
        unsafe { ReportEventW(log, level, 0, event.kind as u32, ptr::null_mut(), 1, 0, &text.as_ptr(), ptr::null()) };
    let result = if written == 0 { Err(io::Error::last_os_error()) } else { Ok(()) };
    // SAFETY: the log is open, and nothing uses it any more.
    unsafe { DeregisterEventSource(log) };
    result
}
