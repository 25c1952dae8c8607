//! Limits the size of task reports. Agents truncate reports before sending them, but a faulty agent must not be able to
//! fill the Raft log.

use std::sync::Arc;

use baton_encoding::truncate_bytes;
use baton_model::outcome::{DATA_BYTES_MAX, Fault, OUTPUT_BYTES_MAX, TaskOutput, TaskReport};
use baton_proto::v1::HighWaterMarks;

const ATTACHMENTS_MAX: usize = 64;
/// Maximum combined length of an attachment's name and digest.
const ATTACHMENT_BYTES_MAX: usize = 512;

pub fn truncate_report(mut report: TaskReport) -> TaskReport {
    if report.output.head.len() + report.output.tail.len() > OUTPUT_BYTES_MAX {
        report.output = TaskOutput::bounded(&format!("{}{}", report.output.head, report.output.tail));
    }
    if report.data.to_string().len() > DATA_BYTES_MAX {
        report.data = serde_json::json!({ "left_out": "more than 16 KiB" });
    }
    report.summary = truncate_text(&report.summary);
    report.fault = report.fault.map(truncate_fault);
    report.attachments.retain(|file| file.name.len() + file.sha256.len() <= ATTACHMENT_BYTES_MAX);
    report.attachments.truncate(ATTACHMENTS_MAX);
    report
}

pub fn truncate_fault(fault: Fault) -> Fault {
    Fault {
        code: truncate_text(&fault.code),
        message: truncate_text(&fault.message),
        remedy: truncate_text(&fault.remedy),
    }
}

/// Truncates a human-readable message to a quarter of the output limit.
fn truncate_text(text: &str) -> String {
    truncate_bytes(text, OUTPUT_BYTES_MAX / 4)
}

/// Validates the highest epochs and run numbers that an agent says it has seen. Rejects huge numbers, which could
/// overflow during disaster recovery, and invalid names, which are unsafe to display.
pub fn validate_high_water_marks(marks: HighWaterMarks) -> Result<Arc<HighWaterMarks>, String> {
    const NUMBER_MAX: u64 = 1 << 48;
    let of_groups = marks.groups.iter().flat_map(|group| [group.epoch, group.last_run]);
    if let Some(number) = of_groups.chain([marks.generation]).find(|number| *number > NUMBER_MAX) {
        return Err(format!("high_water_marks: the number {number} is above {NUMBER_MAX}"));
    }
    if marks.leader.len() > 255 || marks.leader.contains(char::is_control) {
        return Err("high_water_marks.leader is not a coordinator's name".to_owned());
    }
    Ok(Arc::new(marks))
}

#[cfg(test)]
mod tests {
    use baton_model::{
        outcome::{TaskAttachment, TaskOutcome},
        time::Moment,
    };

    use super::*;

    #[test]
    fn oversized_agent_report_is_truncated() {
        let long = || "é".repeat(1 << 20);
        let file = |name| TaskAttachment { name, bytes: 1, sha256: "0".repeat(64) };
        let oversized = TaskReport {
            outcome: TaskOutcome::Refused,
            summary: long(),
            fault: Some(Fault { code: long(), message: long(), remedy: long() }),
            output: TaskOutput { head: long(), tail: long(), ..TaskOutput::default() },
            data: long().into(),
            attachments: (0..1000).map(|n| file(format!("{n}.txt"))).chain([file(long())]).collect(),
            started: Moment(1),
            ended: Moment(2),
        };
        let report = truncate_report(oversized);
        assert_eq!((report.attachments.len(), report.attachments[0].name.as_str()), (ATTACHMENTS_MAX, "0.txt"));
        let bytes = serde_json::to_vec(&report).expect("JSON").len();
        assert!(bytes < 3 * OUTPUT_BYTES_MAX, "{bytes}");
    }
}
