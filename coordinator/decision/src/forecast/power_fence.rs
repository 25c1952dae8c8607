//! Forecasts whether a failover would halt because `power-fence@1` cannot power off the lost host.

use std::collections::BTreeSet;

use baton_model::{
    data_loss::GroupSamples,
    ids::{HostName, MemberName},
};
use serde_json::Value;

use super::Loss;

/// The add-on's sample, with which each standby's host queries the primary's device.
const SAMPLE: &str = "power-fence";

/// Returns the hosts whose device said "off" while they responded.
pub fn find_wrong_devices(samples: &GroupSamples) -> BTreeSet<HostName> {
    let results = samples.iter().filter(|(name, _)| name.as_str() == SAMPLE).flat_map(|(_, hosts)| hosts.values());
    results.filter_map(|kept| kept.latest.data["wrong_device_of"].as_str()?.parse().ok()).collect()
}

/// Returns why the run would wait for an operator, if it would.
pub(super) fn obstacle(loss: &Loss<'_>, target: &MemberName) -> Option<String> {
    let definition = loss.definition;
    let is_required = definition.vars.get("power_fence")?.get("required") == Some(&Value::Bool(true));
    let has_failed = loss
        .input
        .failing_samples
        .iter()
        .any(|(sample, host)| sample.as_str() == SAMPLE && definition.member_of(host) == Some(target));
    let is_of_primary = |host: &HostName| definition.member_of(host) == Some(&loss.group.primary);
    let is_wrong = find_wrong_devices(&loss.after.observed.samples).iter().any(is_of_primary);
    let cause = match (loss.is_site_lost, has_failed) {
        _ if !is_required || !loss.is_host_lost => return None,
        _ if is_wrong => "the power device belongs to another machine",
        (true, _) => "the power device would be lost with its site",
        (false, true) => "the power device does not respond",
        (false, false) => return None,
    };
    Some(format!("{cause}, so a failover can finish only if an operator starts it and skips the power-off"))
}
