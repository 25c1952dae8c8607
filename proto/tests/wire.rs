//! Checks wire compatibility. A golden file lists every message, field number and method, so that nothing that older
//! versions use is removed or changed.
//!
//! `BATON_GOLDEN=write` adds new entries.

use std::{collections::BTreeSet, fmt::Write as _, fs, path::PathBuf};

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
