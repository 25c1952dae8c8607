use baton_model::digest::Digest;

use super::*;
use crate::secrets::Secret;

fn sink(directory: &tempfile::TempDir) -> TaskOutputSink {
    TaskOutputSink::open(Some(directory.path()), Arc::default()).expect("a sink")
}

/// Reads the output file, after asserting that it matches the attachment's size and checksum.
fn read_output_file(directory: &tempfile::TempDir, attachment: Option<TaskAttachment>) -> String {
    let attachment = attachment.expect("a file");
    let bytes = std::fs::read(directory.path().join(&attachment.name)).expect("the file");
    assert_eq!((bytes.len() as u64, Digest::of_bytes(&bytes).0), (attachment.bytes, attachment.sha256));
    String::from_utf8(bytes).expect("text")
}

#[test]
fn long_output_is_truncated_in_report_but_complete_in_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let sink = sink(&directory);
    for n in 0..10_000 {
        sink.line(format!("line {n}"));
    }
    let (output, attachment) = sink.finish();
    assert!(output.head.starts_with("line 0\n") && output.tail.ends_with("line 9999\n"));
    assert!(output.head.len() + output.tail.len() <= OUTPUT_BYTES_MAX);
    let file = read_output_file(&directory, attachment);
    assert_eq!(output.head.len() as u64 + output.omitted_bytes + output.tail.len() as u64, file.len() as u64);
}

#[test]
fn oversized_output_file_keeps_tail_and_marks_omission() {
    let directory = tempfile::tempdir().expect("a directory");
    let sink = sink(&directory);
    sink.line("first");
    let block = vec![b'x'; 1 << 20];
    (0..15).for_each(|_| sink.bytes(&block));
    sink.line("\nthe cause stands here");
    let (_, attachment) = sink.finish();
    let text = read_output_file(&directory, attachment.clone());
    assert!(text.starts_with("first\n") && text.ends_with("the cause stands here\n"));
    let note = text.lines().find(|line| line.starts_with('[')).expect("an omission marker");
    let missing: usize = note.split(' ').next().and_then(|number| number[1..].parse().ok()).expect("a number");
    let total = "first\n".len() + 15 * block.len() + "\nthe cause stands here\n".len();
    assert_eq!(text.len() - note.len() - 2 + missing, total, "{note}");
    assert!(text.len() < 9 << 20, "{}", text.len());
    assert_eq!(sink.finish().1, attachment, "no new output was written");
}

#[test]
fn restarted_agent_appends_to_same_output_file() {
    for (first, second) in [(20_000, 20_000), (20_000, 3), (7 << 20, 3), (7 << 20, 7 << 20)] {
        let directory = tempfile::tempdir().expect("a directory");
        let killed = sink(&directory);
        killed.line("the first life");
        killed.bytes(&vec![b'x'; first]);
        drop(killed);
        let sink = sink(&directory);
        sink.bytes(&vec![b'y'; second]);
        sink.line("\nthe end");
        let text = read_output_file(&directory, sink.finish().1);
        assert!(text.starts_with("the first life\nxx") && text.ends_with("yyy\nthe end\n"), "{first} {second}");
        assert_eq!(text.contains("bytes are left out here"), first + second > 8 << 20, "{first} {second}");
    }
    let directory = tempfile::tempdir().expect("a directory");
    let sink = sink(&directory);
    sink.line("short");
    assert_eq!(sink.finish().1, None, "short output needs no attachment");
}

#[test]
fn last_output_line_has_secrets_redacted() {
    let redactor = Arc::new(SecretRedactor::default());
    redactor.remember("db", &Secret::new("hunter2".to_owned()));
    let sink = TaskOutputSink::open(None, redactor).expect("a sink");
    assert_eq!(sink.last_line(0), None);
    sink.bytes(b"ERR no replica for hunter2\n\n \n");
    assert_eq!(sink.last_line(0).as_deref(), Some("ERR no replica for [secret db]"));
    let since = sink.length();
    assert_eq!(sink.last_line(since), None, "no new output was written");
    // The output ends with what could be the start of a secret. That text is buffered, but must still appear in the
    // last line.
    sink.bytes(b"10%\r20%\r\x1b[31mit has no hunt");
    assert_eq!(sink.last_line(since).as_deref(), Some("it has no hunt"));
    sink.bytes(&[b'x'; 2 * OUTPUT_BYTES_MAX]);
    let line = sink.last_line(since).expect("a line");
    assert_eq!(line.chars().count(), LINE_CHARACTERS_MAX + 1);
}
