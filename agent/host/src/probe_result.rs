//! The result of a component's probe.

/// The result of a probe, with a one-line description.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeResult {
    Healthy(String),
    /// The component is starting or stopping. It is not serving requests, but its process still exists.
    Transitioning(String),
    /// The component does not respond correctly, but may still be running.
    Unhealthy(String),
    /// The component is not running, as proven by the probe's `stopped` expression in the group file.
    Stopped(String),
    /// The component was running earlier, and the kernel or systemd has reported that it died. This is returned only
    /// once; later checks return `Unhealthy`.
    Died(String),
    /// The check could not be performed, or its result is inconclusive.
    Unknown(String),
}

impl ProbeResult {
    /// Returns the one-line description.
    pub fn text(&self) -> &str {
        let (ProbeResult::Healthy(seen)
        | ProbeResult::Transitioning(seen)
        | ProbeResult::Unhealthy(seen)
        | ProbeResult::Stopped(seen)
        | ProbeResult::Died(seen)
        | ProbeResult::Unknown(seen)) = self;
        seen
    }

    pub fn map_text(mut self, rewrite: impl FnOnce(&str) -> String) -> Self {
        let (ProbeResult::Healthy(text)
        | ProbeResult::Transitioning(text)
        | ProbeResult::Unhealthy(text)
        | ProbeResult::Stopped(text)
        | ProbeResult::Died(text)
        | ProbeResult::Unknown(text)) = &mut self;
        *text = rewrite(text);
        self
    }
}
