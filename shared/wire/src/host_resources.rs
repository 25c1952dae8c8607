//! Encodes and decodes the host's memory and load in a heartbeat.

use baton_model::host_resources::HostResources;
use baton_proto::v1::Heartbeat;

/// Adds memory and load to a heartbeat, if they are known.
pub fn add_to_heartbeat(heartbeat: Heartbeat, resources: Option<HostResources>) -> Heartbeat {
    let Some(HostResources { memory_bytes, memory_free_bytes, processors, load }) = resources else { return heartbeat };
    let load_hundredths = (load * 100.0).round() as u32;
    Heartbeat { memory_bytes, memory_free_bytes, processors, load_hundredths, ..heartbeat }
}

/// Reads the host's memory and load from a heartbeat. Returns `None` for an older agent, which does not report them.
pub fn parse(heartbeat: &Heartbeat) -> Option<HostResources> {
    (heartbeat.memory_bytes > 0).then(|| HostResources {
        memory_bytes: heartbeat.memory_bytes,
        memory_free_bytes: heartbeat.memory_free_bytes,
        processors: heartbeat.processors,
        load: f64::from(heartbeat.load_hundredths) / 100.0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_round_trips_with_and_without_host_resources() {
        let resources = HostResources { memory_bytes: 1 << 34, memory_free_bytes: 7, processors: 4, load: 0.52 };
        assert_eq!(parse(&add_to_heartbeat(Heartbeat::default(), Some(resources))), Some(resources));
        assert_eq!(parse(&add_to_heartbeat(Heartbeat::default(), None)), None);
    }
}
