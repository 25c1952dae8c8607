//! Checks wire compatibility. A golden file lists every message, field number and method, so that nothing that older
//! versions use is removed or changed.
//!
//! `BATON_GOLDEN=write` adds new entries.

use std::{collections::BTreeSet, fmt::Write as _, fs, path::PathBuf};

use baton_proto::{
    act::{ActCommand, AutoAction, DrillAction, Revocation, RunAction},
    v1::{ActRequest, StartRequest},
};
use prost::Message as _;
use prost_types::{DescriptorProto, FileDescriptorSet};

fn collect_field_lines(name: &str, message: &DescriptorProto, lines: &mut BTreeSet<String>) {
    for field in &message.field {
        let (label, kind) = (field.label().as_str_name(), field.r#type().as_str_name());
        let mut line = format!("{name}.{} = {} {label} {kind}", field.name(), field.number());
        if !field.type_name().is_empty() {
            write!(line, " {}", field.type_name()).expect("writing to a String cannot fail");
        }
        if let Some(of) = field.oneof_index {
            write!(line, " in {}", message.oneof_decl[of as usize].name()).expect("writing to a String cannot fail");
        }
        lines.insert(line);
    }
    for nested in &message.nested_type {
        collect_field_lines(&format!("{name}.{}", nested.name()), nested, lines);
    }
}

fn current_wire_schema() -> BTreeSet<String> {
    let set = FileDescriptorSet::decode(baton_proto::DESCRIPTORS).expect("the build wrote it");
    let mut lines = BTreeSet::new();
    for file in set.file.iter().filter(|file| file.package().starts_with("baton.")) {
        for message in &file.message_type {
            collect_field_lines(&format!("{}.{}", file.package(), message.name()), message, &mut lines);
        }
        for of in &file.enum_type {
            lines.extend(of.value.iter().map(|value| format!("{} {} = {}", of.name(), value.name(), value.number())));
        }
        for service in &file.service {
            for method in &service.method {
                let stream = |yes: bool| if yes { "stream " } else { "" };
                lines.insert(format!(
                    "{}.{}/{}: {}{} -> {}{}",
                    file.package(),
                    service.name(),
                    method.name(),
                    stream(method.client_streaming()),
                    method.input_type(),
                    stream(method.server_streaming()),
                    method.output_type()
                ));
            }
        }
    }
    lines
}

#[test]
fn protobuf_schema_stays_backward_compatible() {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden/v1.txt");
    let current = current_wire_schema();
    assert!(current.len() > 100, "only {} lines", current.len());
    let golden: BTreeSet<String> = fs::read_to_string(&path).unwrap_or_default().lines().map(str::to_owned).collect();
    let removed: Vec<&String> = golden.difference(&current).collect();
    assert!(removed.is_empty(), "removed or changed, but still used by older versions: {removed:#?}");
    if std::env::var_os("BATON_GOLDEN").is_some() {
        let text: String = current.iter().map(|line| format!("{line}\n")).collect();
        fs::write(&path, text).expect("write the golden file");
        return;
    }
    let new: Vec<&String> = current.difference(&golden).collect();
    assert!(new.is_empty(), "new, and not in {}: {new:#?}", path.display());
}

/// Builds a request from text such as `auto group=pom guard=pause`. It names every field, as a client's code may.
fn act_request(text: &str) -> ActRequest {
    let field = |prefix: &str| text.split(' ').find_map(|word| word.strip_prefix(prefix)).unwrap_or("").to_owned();
    ActRequest {
        request_id: "r1".to_owned(),
        reason: "audit".to_owned(),
        verb: field(""),
        run: field("run="),
        step: field("step="),
        host: field("host="),
        group: field("group="),
        member: field("member="),
        guard: field("guard="),
        revocation_id: field("id="),
        start: text.ends_with("+plan").then(StartRequest::default),
    }
}

#[test]
fn commands_convert_to_and_from_released_requests() {
    let plan = StartRequest::default();
    let group = "pom";
    let run = |action| ActCommand::ControlRun { run: "pom-1", action };
    let auto = |action| ActCommand::AutoFailover { group, action };
    let drill = |action| ActCommand::Drill { group, action };
    let lost = |anyway| ActCommand::DeclareLost { group, member: "b", anyway };
    let primary = |anyway| ActCommand::ConfirmPrimary { group, member: "b", anyway };
    let revoke = |id, anyway| ActCommand::Revoke(Revocation { subject: "agent/db1", id, anyway });

    for (command, text) in [
        (run(RunAction::Retry { step: "2", host: "db1" }), "retry run=pom-1 step=2 host=db1"),
        (run(RunAction::Skip { step: "2", host: "db1", accept_data_loss: false }), "skip run=pom-1 step=2 host=db1"),
        (run(RunAction::Skip { step: "", host: "", accept_data_loss: true }), "skip run=pom-1 guard=accept-data-loss"),
        (run(RunAction::Pause { before: "2" }), "pause run=pom-1 step=2"),
        (run(RunAction::Resume), "resume run=pom-1"),
        (run(RunAction::Abort), "abort run=pom-1"),
        (run(RunAction::Confirm { step: "2" }), "confirm run=pom-1 step=2"),
        (run(RunAction::Approve { step: "2" }), "approve run=pom-1 step=2"),
        (run(RunAction::Override { guard: "window" }), "override run=pom-1 guard=window"),
        (auto(AutoAction::Pause), "auto group=pom guard=pause"),
        (auto(AutoAction::PauseKeepRunning), "auto group=pom guard=pause-keep-running"),
        (auto(AutoAction::Resume), "auto group=pom guard=resume"),
        (auto(AutoAction::Rearm), "auto group=pom guard=rearm"),
        (auto(AutoAction::Unknown("stop")), "auto group=pom guard=stop"),
        (drill(DrillAction::Start { shown: None }), "drill group=pom guard=start"),
        (drill(DrillAction::Start { shown: Some(&plan) }), "drill group=pom guard=start +plan"),
        (drill(DrillAction::Postpone), "drill group=pom guard=put-off"),
        (drill(DrillAction::Unknown("")), "drill group=pom"),
        (ActCommand::ScheduleRun { start: Some(&plan), must_complete: true }, "book guard=end +plan"),
        (ActCommand::ScheduleRun { start: Some(&plan), must_complete: false }, "book +plan"),
        (ActCommand::CancelScheduledRun { group }, "unbook group=pom"),
        (lost(false), "lost group=pom member=b"),
        (lost(true), "lost group=pom member=b guard=anyway"),
        (primary(false), "primary group=pom member=b"),
        (primary(true), "primary group=pom member=b guard=anyway"),
        (ActCommand::RemoveGroup { group }, "remove group=pom"),
        (revoke("", false), "revoke member=agent/db1"),
        (revoke("1f", true), "revoke member=agent/db1 id=1f guard=anyway"),
        (ActCommand::TestChannel { channel: "pager" }, "notify guard=pager"),
        (ActCommand::Unknown { verb: "stop" }, "stop"),
    ] {
        let request = act_request(text);
        assert_eq!(command.into_request("r1".to_owned(), "audit"), request);
        assert_eq!(ActCommand::from(&request), command);
    }
}
