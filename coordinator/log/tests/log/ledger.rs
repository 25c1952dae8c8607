//! A test application that records every payload.

use baton_log::{AppliedEntry, RaftApplication};

/// A test state machine that records the index and payload of every applied entry, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecordingRaftApplication {
    pub lines: Vec<(u64, Vec<u8>)>,
}

impl RecordingRaftApplication {
    pub fn has(&self, payload: &[u8]) -> bool {
        self.lines.iter().any(|(_, line)| line == payload)
    }
}

impl RaftApplication for RecordingRaftApplication {
    fn apply(&mut self, entry: AppliedEntry<'_>) -> Result<Vec<u8>, String> {
        self.lines.push((entry.index, entry.payload.to_vec()));
        Ok((self.lines.len() as u64).to_be_bytes().to_vec())
    }

    fn snapshot(&self) -> Vec<u8> {
        postcard::to_vec(&self.lines).expect("postcard encodes into memory")
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        self.lines = postcard::from_bytes(snapshot).map_err(|e| e.to_string())?;
        Ok(())
    }
}
