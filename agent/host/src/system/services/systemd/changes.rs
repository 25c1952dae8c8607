//! Streams systemd's state-change signals for a unit and its `PartOf` units. The caller must read the stream often,
//! because unread signals stall the D-Bus connection.

use futures::{FutureExt, StreamExt, stream::SelectAll};
use zbus::fdo::PropertiesChangedStream;

use super::format_unit_state;

pub struct ServiceStateChangeStream {
    pub(super) signals: SelectAll<PropertiesChangedStream>,
}

impl ServiceStateChangeStream {
    /// Waits for the next signal and returns the unit state that it reports, such as "active (running)". Returns an
    /// empty string if the signal has no state, and `None` if the connection is lost. Cancel safe.
    pub async fn next(&mut self) -> Option<String> {
        let signal = self.signals.next().await?;
        let property = |name: &str| -> Option<String> {
            let properties = signal.args().ok()?.changed_properties;
            properties.get(name)?.downcast_ref::<&str>().ok().map(str::to_owned)
        };
        Some(match (property("ActiveState"), property("SubState")) {
            (Some(active), Some(sub)) => format_unit_state(&active, &sub),
            _ => String::new(),
        })
    }

    /// Discards all signals received so far. Returns false if the connection is lost.
    pub fn discard_pending(&mut self) -> bool {
        loop {
            match self.signals.next().now_or_never() {
                None => return true,
                Some(None) => return false,
                Some(Some(_)) => {}
            }
        }
    }
}
