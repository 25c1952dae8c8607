//! Tests writing and verifying cluster backups.

use std::{fs, os::unix::fs::PermissionsExt as _};

use baton_model::{
    audit::AuditChainHead,
    backup::{BackupManifest, write},
    digest::Digest,
    time::Moment,
};

use crate::{
    baton::run,
    coordinator::{CliFixture, CliTestEnv},
};

fn backup_manifest() -> BackupManifest {
    BackupManifest {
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
fn check_backup_command_warns_of_incomplete_audit_trail() {
    let env = CliTestEnv::new();
    let check = |lines: usize| {
        let about = BackupManifest {
            audit: Some(AuditChainHead { lines: 3, digest: Digest::of_bytes(b"") }),
            ..backup_manifest()
        };
        fs::write(env.path().join("b.baton"), write(about, b"{}", vec!["a line".to_owned(); lines])).unwrap();
        run(env.path(), &["cluster", "check-backup", "b.baton"]).expect(0).stderr
    };
    assert_eq!(check(3), "");
    assert!(check(1).starts_with("BTN-0820 b.baton contains only 1 of the 3 lines"), "{}", check(1));
}

#[test]
fn backup_is_written_with_mode_0600_and_passes_offline_check() {
    let content = write(backup_manifest(), b"{\"state\": {}}", Vec::new());
    let cli = CliFixture::with(|state| state.backup = content.clone());
    let path = cli.path().join("b.baton");
    let written = cli.run(&["cluster", "backup", "b.baton"]).expect(0).stdout;
    assert_eq!(written, "b.baton is intact: cluster baton with 2 groups, as of 2026-11-22 01:00 UTC\n");
    assert_eq!(fs::read(&path).unwrap(), content);
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    let checked = run(cli.path(), &["cluster", "check-backup", "b.baton"]).expect(0).stdout;
    assert_eq!(checked, written);

    // A damaged backup does not replace a good one.
    cli.state().backup.pop();
    let refused = cli.run(&["cluster", "backup", "b.baton"]).expect(1).stderr;
    assert!(
        refused.starts_with(
            "BTN-0290 the data from the coordinators is not a valid backup: the backup is truncated: found "
        ),
        "{refused}"
    );
    assert_eq!(fs::read(&path).unwrap(), content);
    fs::write(&path, &content[..content.len() - 1]).unwrap();
    let refused = run(cli.path(), &["cluster", "check-backup", "b.baton"]).expect(1).stderr;
    assert!(
        refused.starts_with("BTN-0290 b.baton is not a valid backup: the backup is truncated: found "),
        "{refused}"
    );
}
