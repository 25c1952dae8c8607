//! `host.room`: checks that a host has enough free disk space and memory for the next steps, and is not overloaded.

use std::{io, path::PathBuf};

use async_trait::async_trait;
use baton_model::{
    action::host::HostResourcesParams,
    host_resources::HostResources,
    outcome::{DryRunObservation, Fault},
    size::ByteSize,
};
use serde_json::{Value, json};

use super::{ActionContext, ActionFailure, ActionSuccess, HostAction};
use crate::system::{
    blocking::{self, BlockingCallHandle, hung_path_fault},
    paths,
    resources::{self, DiskSpace, HostResourceGauge},
};

/// The host's measured memory, load and disk space.
#[derive(Debug, Clone, Copy)]
struct MeasuredHostResources {
    host: HostResources,
    disk: Option<DiskSpace>,
}

impl MeasuredHostResources {
    fn summarize(&self, path: Option<&str>) -> String {
        let HostResources { memory_bytes, memory_free_bytes, processors, load } = self.host;
        let of = |resource: &str, free: u64, total: u64| {
            format!("{resource} has {} free of {}", ByteSize(free).format_rounded(), ByteSize(total).format_rounded())
        };
        let disk = path.zip(self.disk).map(|(path, disk)| of(path, disk.free_bytes, disk.bytes));
        let memory = of("memory", memory_free_bytes, memory_bytes);
        let load = format!("the load is {load:.2} on {processors} processors");
        disk.into_iter().chain([memory, load]).collect::<Vec<_>>().join("; ")
    }

    fn data(&self) -> Value {
        let mut data = json!(self.host);
        if let Some(disk) = self.disk {
            data["disk_bytes"] = json!(disk.bytes);
            data["disk_free_bytes"] = json!(disk.free_bytes);
        }
        data
    }
}

/// Describes each resource that is below the step's requirement.
fn find_shortages(room: &HostResourcesParams, measured: &MeasuredHostResources) -> Vec<String> {
    let too_little = |resource: &str, wanted: Option<ByteSize>, free: u64| {
        let wanted = wanted.filter(|wanted| free < wanted.0)?;
        Some(format!(
            "{resource} has {} free, but {} is required",
            ByteSize(free).format_rounded(),
            wanted.format_rounded()
        ))
    };
    let path = room.path.as_deref().unwrap_or_default();
    let disk = measured.disk.and_then(|disk| too_little(path, room.free, disk.free_bytes));
    let memory = too_little("memory", room.memory, measured.host.memory_free_bytes);
    let load_per_cpu = measured.host.load / f64::from(measured.host.processors.max(1));
    let busy = room.load.filter(|limit| load_per_cpu > *limit);
    let busy = busy.map(|limit| format!("the load per processor is {load_per_cpu:.2}, above the limit of {limit}"));
    [disk, memory, busy].into_iter().flatten().collect()
}

async fn measure_resources(
    room: &HostResourcesParams,
    context: &ActionContext,
) -> Result<MeasuredHostResources, Fault> {
    let disk = match &room.path {
        Some(path) => {
            let directory = PathBuf::from(path);
            let result = blocking::run_blocking_call(context.lookup_timeout(), move |call: &BlockingCallHandle| {
                DiskSpace::of(&directory, call)
            })
            .await?;
            Some(result.map_err(|error| disk_space_fault(path, &error))?)
        }
        None => None,
    };
    let room = HostResourceGauge::of_this_host().read().ok_or_else(|| {
        let message = "cannot read this host's memory size and processor count.";
        Fault::new(btn::RESOURCES_UNKNOWN, message, resources::READ_LOAD_REMEDY)
    })?;
    Ok(MeasuredHostResources { host: room, disk })
}

fn disk_space_fault(path: &str, error: &io::Error) -> Fault {
    let message = format!("cannot determine the free disk space at {path}: {error}.");
    let remedy = "Use an existing directory, or mount the file system.";
    hung_path_fault(error, &message).unwrap_or_else(|| Fault::new(btn::RESOURCES_UNKNOWN, message, remedy))
}

#[async_trait]
impl HostAction for HostResourcesParams {
    fn validate(&self) -> Result<(), Fault> {
        match &self.path {
            None if self.free.is_some() => Err(Fault::new(
                btn::INVALID_PARAMS,
                "invalid host.room step: the parameter \"free\" is set without \"path\".",
                "Set path.",
            )),
            Some(path) if !paths::is_absolute(path) => {
                let message = format!("host.room: path {path:?} is not absolute.");
                Err(Fault::new(
                    btn::INVALID_PARAMS,
                    message,
                    format!("Use an absolute path, beginning with {}.", paths::ABSOLUTE_PREFIX),
                ))
            }
            _ => Ok(()),
        }
    }

    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let measured = measure_resources(self, context).await?;
        let shortages = find_shortages(self, &measured);
        Ok(match shortages.is_empty() {
            true => DryRunObservation::InPlace { note: measured.summarize(self.path.as_deref()) },
            false => DryRunObservation::Differs { change: shortages.join("; ") },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let measured = measure_resources(self, context).await?;
        let shortages = find_shortages(self, &measured);
        if shortages.is_empty() {
            let summary = measured.summarize(self.path.as_deref());
            return Ok(ActionSuccess::unchanged(summary, measured.data()));
        }
        let remedy = "Free up resources or lower the step's requirements, then retry the step.";
        Err(Fault::new(
            btn::RESOURCES_LOW,
            format!("the host has insufficient resources: {}.", shortages.join("; ")),
            remedy,
        )
        .into())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::test_binder::action;
    use crate::test_support::ActionTestFixture;

    const GIB: u64 = 1 << 30;

    #[test]
    fn disk_memory_and_load_limits_are_each_checked() {
        let room = HostResources { memory_bytes: 16 * GIB, memory_free_bytes: 4 * GIB, processors: 4, load: 6.0 };
        let measured =
            MeasuredHostResources { host: room, disk: Some(DiskSpace { bytes: 100 * GIB, free_bytes: 20 * GIB }) };
        for (params, expected) in [
            (json!({}), ""),
            (json!({ "path": "/srv", "free": "20GiB", "memory": "4GiB", "load": 1.5 }), ""),
            (json!({ "path": "/srv", "free": "21GiB" }), "/srv has 20.0 GiB free, but 21.0 GiB is required"),
            (json!({ "memory": "5GiB" }), "memory has 4.0 GiB free, but 5.0 GiB is required"),
            (json!({ "load": 1 }), "the load per processor is 1.50, above the limit of 1"),
        ] {
            let parsed: HostResourcesParams = serde_json::from_value(params.clone()).expect("parameters");
            assert_eq!(find_shortages(&parsed, &measured).join("; "), expected, "{params}");
        }
    }

    #[tokio::test]
    async fn host_resource_check_rejects_missing_directory() {
        let fixture = ActionTestFixture::new();
        let context = fixture.context("1", Duration::from_secs(20));
        let existing = action("host.room", json!({ "path": fixture.path(""), "free": 1, "memory": 1 }));
        let data =
            existing.act(&context).await.expect("the host has at least one byte of free disk space and memory").data;
        for (free, total) in [("disk_free_bytes", "disk_bytes"), ("memory_free_bytes", "memory_bytes")] {
            assert!(data[free].as_u64() > Some(0) && data[free].as_u64() <= data[total].as_u64(), "{data}");
        }
        assert!(data["processors"].as_u64() > Some(0), "{data}");
        let missing = action("host.room", json!({ "path": fixture.path("gone") }));
        let fault = missing.observe(&context).await.expect_err("the directory does not exist");
        assert!(fault.code == "BTN-0581" && fault.message.contains("gone"), "{fault}");
    }
}
