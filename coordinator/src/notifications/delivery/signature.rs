//! Signs webhooks according to Standard Webhooks, so that the receiver can verify the sender and detect duplicates.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use baton_platform::secrets::Secret;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

/// The prefix of a base64-encoded key.
const BASE64_KEY_PREFIX: &str = "whsec_";

/// Returns the webhook id header and, if there are `keys`, the timestamp and one signature per key. `now_unix_s` must
/// be the current time, because receivers reject timestamps that are more than a few minutes old.
pub fn headers(id: &str, body: &str, now_unix_s: u64, keys: &[Secret]) -> Vec<(&'static str, String)> {
    let mut headers = vec![("webhook-id", id.to_owned())];
    if !keys.is_empty() {
        let signatures: Vec<String> = keys.iter().map(|key| signature(key, id, now_unix_s, body)).collect();
        headers.extend([("webhook-timestamp", now_unix_s.to_string()), ("webhook-signature", signatures.join(" "))]);
    }
    headers
}

fn signature(key: &Secret, id: &str, at_unix_s: u64, body: &str) -> String {
    let key = key.expose();
    let decoded = key.strip_prefix(BASE64_KEY_PREFIX).and_then(|encoded| STANDARD.decode(encoded).ok());
    let key = decoded.unwrap_or_else(|| key.as_bytes().to_vec());
    let mut mac = Hmac::<Sha256>::new_from_slice(&key).expect("a key may have any length");
    mac.update(format!("{id}.{at_unix_s}.{body}").as_bytes());
    format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses the example from the Standard Webhooks specification.
    #[test]
    fn webhook_signature_matches_standard_webhooks_example() {
        let key = Secret::new("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw".to_owned());
        let signed = signature(&key, "msg_p5jXN8AQM9LWM0D4loKWxJek", 1_614_265_330, "{\"test\": 2432232314}");
        assert_eq!(signed, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
        assert_eq!(headers("msg_1", "{}", 1, &[]), [("webhook-id", "msg_1".to_owned())]);
        let two = headers("msg_1", "{}", 1, &[key.clone(), Secret::new("old".to_owned())]);
        assert_eq!(two[2].1.split(' ').filter(|one| one.starts_with("v1,")).count(), 2);
    }
}
