//! Limits the size of reports. Agents shorten them before they send them, but an agent that does
//! not must not fill the log.

use std::sync::Arc;

use baton_model::outcome::{DATA_BYTES_MAX, Fault, OUTPUT_BYTES_MAX, Output, Report};
use baton_proto::v1::HighWaterMarks;

const ATTACHMENTS_MAX: usize = 64;
/// A file's name and its digest.
const ATTACHMENT_BYTES_MAX: usize = 512;

pub fn report(mut report: Report) -> Report {
    if report.output.head.len() + report.output.tail.len() > OUTPUT_BYTES_MAX {
        report.output = Output::bounded(&format!("{}{}", report.output.head, report.output.tail));
    }
    if report.data.to_string().len() > DATA_BYTES_MAX {
        report.data = serde_json::json!({ "left_out": "more than 16 KiB" });
    }
    report.summary = cut(report.summary);
    report.fault = report.fault.map(fault);
    report.attachments.retain(|file| file.name.len() + file.sha256.len() <= ATTACHMENT_BYTES_MAX);
    report.attachments.truncate(ATTACHMENTS_MAX);
    report
}

pub fn fault(fault: Fault) -> Fault {
    Fault { code: cut(fault.code), message: cut(fault.message), remedy: cut(fault.remedy) }
}

/// Shortens a text for people, which usually has a few lines, to a quarter of the limit for outputs.
fn cut(text: String) -> String {
    const BYTES_MAX: usize = OUTPUT_BYTES_MAX / 4;
    if text.len() <= BYTES_MAX {
        return text;
    }
    let end = (0..=BYTES_MAX).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
    format!("{}…", &text[..end])
}

/// Refuses marks that no cluster can have produced, so that a recovery above them cannot overflow, and so that their
/// names are safe to show.
pub fn high_water_marks(marks: HighWaterMarks) -> Result<Arc<HighWaterMarks>, String> {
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
        outcome::{Attachment, Outcome},
        time::Moment,
    };

    use super::*;

    #[test]
    fn whatever_an_agent_says_a_report_is_small() {
        let long = || "é".repeat(1 << 20);
        let file = |name| Attachment { name, bytes: 1, sha256: "0".repeat(64) };
        let said = Report {
            outcome: Outcome::Refused,
            summary: long(),
            fault: Some(Fault { code: long(), message: long(), remedy: long() }),
            output: Output { head: long(), tail: long(), ..Output::default() },
            data: long().into(),
            attachments: (0..1000).map(|n| file(format!("{n}.txt"))).chain([file(long())]).collect(),
            started: Moment(1),
            ended: Moment(2),
        };
        let report = report(said);
        assert_eq!((report.attachments.len(), report.attachments[0].name.as_str()), (ATTACHMENTS_MAX, "0.txt"));
        let bytes = serde_json::to_vec(&report).expect("JSON").len();
        assert!(bytes < 3 * OUTPUT_BYTES_MAX, "{bytes}");
    }
}
