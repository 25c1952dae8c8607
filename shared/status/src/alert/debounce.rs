//! How long an alert must persist before a notification is sent, so that transient problems do not page anyone.

use baton_model::time::TimeSpan;

use super::{Alert, AlertSeverity};

/// Notification delay for critical alerts. It is long enough that a brief restart pages no one.
const CRITICAL: TimeSpan = TimeSpan::from_secs(30);
/// Delay for warnings: gives the operator who started a run time to answer its prompts.
const WARNING: TimeSpan = TimeSpan::from_secs(60);
/// Notification delays that override the default for specific alert kinds. Kinds that tend to flap get a longer delay,
/// and the most urgent kinds get a shorter one.
const KINDS: [(&str, TimeSpan); 5] = [
    ("failover", TimeSpan(0)),
    ("active", TimeSpan::from_secs(5)),
    ("duplicate", TimeSpan::from_secs(5)),
    ("hosts", TimeSpan::from_secs(120)),
    ("ready", TimeSpan::from_secs(30 * 60)),
];
/// Notification delay for alerts about coordinators. It is longer than upgrading a coordinator takes.
const COORDINATORS: TimeSpan = TimeSpan::from_secs(120);

/// The interval between reminders of a critical alert.
const REMINDER_INTERVAL: TimeSpan = TimeSpan::from_secs(15 * 60);
const DAY: TimeSpan = TimeSpan::from_secs(86_400);

/// Returns the reminder interval for the critical alert with this key. Certificate alerts are repeated only once a day,
/// because they turn critical days before expiry.
pub fn reminder_interval(key: &str) -> TimeSpan {
    if kind(key) == "certificates" { DAY } else { REMINDER_INTERVAL }
}

/// Returns the alert kind from an alert key, such as `member` for `orders/member/db1`.
fn kind(key: &str) -> &str {
    key.split('/').nth(1).unwrap_or_default()
}

impl Alert {
    /// How long the alert must persist before a notification is sent. Until then, only `baton status` shows it.
    pub fn notification_delay(&self) -> TimeSpan {
        let kind = kind(&self.key);
        let known = KINDS.iter().find(|(name, _)| *name == kind && self.group.is_some());
        match (known, self.grade) {
            (Some((_, span)), _) => *span,
            (None, _) if self.group.is_none() => COORDINATORS,
            (None, AlertSeverity::Critical) => CRITICAL,
            (None, AlertSeverity::Warning) => WARNING,
        }
    }
}
