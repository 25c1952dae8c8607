//! The record of changes, as it is taken from the coordinators and checked without them.

use baton_model::{audit::Line, digest::Digest};

use crate::{
    baton::run,
    coordinator::{Coordinator, Script, World},
};

/// The first lines of a record, and its head after each.
fn record(lines: u64) -> (Vec<String>, Vec<String>) {
    let mut before = Digest::of_bytes(b"");
    let line = |number| {
        let line = Line {
            line: number,
            at: "2026-11-21T02:59:46.120Z".into(),
            who: "ana".into(),
            why: "no power".into(),
            what: format!("abort run: run pom-{number}"),
            entry: number,
            log: Digest::of_bytes(b"the log"),
            before: before.clone(),
        };
        before = line.head().digest;
        (line.text(), line.head().to_string())
    };
    (1..=lines).map(line).unzip()
}

#[test]
fn a_record_is_exported_and_checked_by_whoever_keeps_it() {
    let world = World::new();
    let (lines, heads) = record(5);
    let leader = Coordinator::start(&world, Script { audit: lines.clone(), ..Script::default() });
    let printed = |lines: &[String]| lines.iter().map(|line| format!("{line}\n")).collect::<String>();
    let whole = world.run(&[&leader], &["audit", "export"]).expect(0);
    assert_eq!(whole.stdout, printed(&lines));
    assert_eq!(whole.stderr, format!("lines 1 to 5; the head is {}\n", heads[4]));
    let last = world.run(&[&leader], &["audit", "export", "--from", "4"]).expect(0);
    assert_eq!(last.stdout, printed(&lines[3..]));
    let shown = world.run(&[&leader], &["cluster", "members"]).expect(0).stdout;
    let head = world.run(&[&leader], &["audit", "head"]).expect(0).stdout;
    assert!(shown.ends_with(&format!("audit trail {head}")), "{shown}{head}");

    let verify = |lines: &[String], rest: &[&str]| {
        std::fs::write(world.path().join("record.jsonl"), printed(lines)).unwrap();
        run(world.path(), &[&["audit", "verify", "record.jsonl"][..], rest].concat())
    };
    let said = verify(&lines, &["--head", &heads[4]]).expect(0);
    let expected = format!("lines 1 to 5 are whole; the head is {}\n", heads[4]);
    assert_eq!((said.stdout, said.stderr.as_str()), (expected, ""));
    assert!(verify(&lines[..4], &[]).expect(0).stderr.contains("--head"), "nobody can tell that the last one is gone");
    let cut_off = verify(&lines[..4], &["--head", &heads[4]]).expect(1).stderr;
    assert!(cut_off.starts_with("BTN-0221 record.jsonl is not whole: it has no line 5, which was noted"), "{cut_off}");
    let changed: Vec<String> = lines.iter().map(|line| line.replace("pom-3", "pom-4")).collect();
    assert!(verify(&changed, &[]).expect(1).stderr.contains("line 4 does not follow"));
    verify(&lines, &["--head", "5"]).expect(2);

    leader.script.lock().unwrap().audit = changed;
    let doubtful = world.run(&[&leader], &["audit", "export"]).expect(1);
    assert_eq!(doubtful.stdout.lines().count(), 5, "all of it is there, for whoever looks into it");
    assert!(doubtful.stderr.starts_with("BTN-0221 "), "{}", doubtful.stderr);
}

#[test]
fn a_record_that_was_only_saved_in_another_way_is_whole() {
    let world = World::new();
    let (lines, heads) = record(3);
    let text = lines.join("\n");
    let of_windows = format!("\u{feff}{}\r\n", lines.join("\r\n"));
    let utf16 = of_windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [format!("{text}\n\n").into_bytes(), of_windows.into_bytes(), utf16, text.into_bytes()] {
        std::fs::write(world.path().join("record.jsonl"), &saved).unwrap();
        let said = run(world.path(), &["audit", "verify", "record.jsonl", "--head", &heads[2]]).expect(0).stdout;
        assert_eq!(said, format!("lines 1 to 3 are whole; the head is {}\n", heads[2]), "{saved:?}");
    }
}

#[test]
fn export_fails_when_first_lines_are_missing() {
    let world = World::new();
    let (lines, _) = record(5);
    let leader = Coordinator::start(&world, Script { audit: lines, audit_lines_lost: 2, ..Script::default() });
    let failed = world.run(&[&leader], &["audit", "export"]).expect(1);
    assert_eq!(failed.stdout.lines().count(), 3, "the remaining lines are printed");
    for part in ["BTN-0819 ", "lines 1 to 2 are missing", "--from 3"] {
        assert!(failed.stderr.contains(part), "{}", failed.stderr);
    }
    assert_eq!(world.run(&[&leader], &["audit", "export", "--from", "3"]).expect(0).stdout, failed.stdout);
}

#[test]
fn export_fails_when_all_lines_are_missing() {
    let world = World::new();
    let (lines, _) = record(5);
    let leader = Coordinator::start(&world, Script { audit: lines, audit_lines_lost: 5, ..Script::default() });
    let failed = world.run(&[&leader], &["audit", "export"]).expect(1).stderr;
    assert!(failed.starts_with("BTN-0221 ") && failed.contains("missing from 1 to 5"), "{failed}");
    let beyond = world.run(&[&leader], &["audit", "export", "--from", "6"]).expect(0);
    assert_eq!(beyond.stderr, "there is no line 6 yet\n");
}

#[test]
fn verify_accepts_missing_start_only_with_from() {
    let world = World::new();
    let (lines, heads) = record(5);
    std::fs::write(world.path().join("part.jsonl"), lines[2..].join("\n")).unwrap();
    let verify = |rest: &[&str]| run(world.path(), &[&["audit", "verify", "part.jsonl"][..], rest].concat());
    let failed = verify(&["--head", &heads[4]]).expect(1).stderr;
    assert!(failed.starts_with("BTN-0819 part.jsonl begins with line 3: lines 1 to 2 are missing"), "{failed}");
    assert!(verify(&["--from", "3"]).expect(0).stdout.starts_with("lines 3 to 5 are whole"));
    assert!(verify(&["--from", "2"]).expect(1).stderr.contains("lines 2 to 2 are missing"));
}
