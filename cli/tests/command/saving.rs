//! Backups: all that the coordinators know, as a file.

use std::{fs, os::unix::fs::PermissionsExt as _};

use baton_model::{
    audit::Head,
    backup::{About, write},
    digest::Digest,
    time::Moment,
};

use crate::{
    baton::run,
    coordinator::{Coordinator, Script, World},
};

fn about() -> About {
    About {
        cluster: "baton".into(),
        made: Moment(1_795_309_200_000),
        entry: 4711,
        generation: 2,
        groups: 2,
        level: 5,
        version: "1.0.0".into(),
        audit: None,
        coordinators: Vec::new(),
    }
}

#[test]
fn check_backup_warns_of_incomplete_audit_trail() {
    let world = World::new();
    let check = |lines: usize| {
        let about = About { audit: Some(Head { lines: 3, digest: Digest::of_bytes(b"") }), ..about() };
        fs::write(world.path().join("b.baton"), write(about, b"{}", vec!["a line".to_owned(); lines])).unwrap();
        run(world.path(), &["cluster", "check-backup", "b.baton"]).expect(0).stderr
    };
    assert_eq!(check(3), "");
    assert!(check(1).starts_with("BTN-0820 b.baton contains only 1 of the 3 lines"), "{}", check(1));
}

#[test]
fn a_backup_is_written_for_its_owner_alone_and_checked_without_a_cluster() {
    let world = World::new();
    let content = write(about(), b"{\"state\": {}}", Vec::new());
    let leader = Coordinator::start(&world, Script { backup: content.clone(), ..Script::default() });
    let path = world.path().join("b.baton");
    let written = world.run(&[&leader], &["cluster", "backup", "b.baton"]).expect(0).stdout;
    assert_eq!(written, "b.baton is whole: cluster baton with 2 groups, as of 2026-11-22 01:00 UTC\n");
    assert_eq!(fs::read(&path).unwrap(), content);
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    let checked = run(world.path(), &["cluster", "check-backup", "b.baton"]).expect(0).stdout;
    assert_eq!(checked, written);

    // A damaged backup does not replace a good one.
    leader.script.lock().unwrap().backup.pop();
    let refused = world.run(&[&leader], &["cluster", "backup", "b.baton"]).expect(1).stderr;
    assert!(refused.starts_with("BTN-0290 what the coordinators sent is no whole backup: it ends after "), "{refused}");
    assert_eq!(fs::read(&path).unwrap(), content);
    fs::write(&path, &content[..content.len() - 1]).unwrap();
    let refused = run(world.path(), &["cluster", "check-backup", "b.baton"]).expect(1).stderr;
    assert!(refused.starts_with("BTN-0290 b.baton is no whole backup: it ends after "), "{refused}");
}
