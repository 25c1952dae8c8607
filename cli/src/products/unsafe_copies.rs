//! Recognizes unedited copies of released runbooks that lack later safety fixes.

use baton_model::digest::Digest;

use super::{copied_version, warnings::UpgradeWarning};

/// The runbooks from earlier releases that lack later safety fixes. All of them move the primary role or overwrite a
/// database. Each line holds one version's SHA-256 digest and its path under `/usr/share/baton/runbooks`.
const UNSAFE_RUNBOOKS: &str = include_str!("unsafe_runbooks.txt");

/// Warns if the file with this [`Digest::of_text`] is an unsafe copy. `subject` names the file in the message.
pub fn check_copy(subject: &str, digest: &Digest) -> Option<UpgradeWarning> {
    let original = find_original(digest, UNSAFE_RUNBOOKS)?;
    let product = copied_version(original.split_once('/')?.0)?.id;
    Some(UpgradeWarning {
        code: btn::UNSAFE_COPY,
        message: format!("{subject} is a copy of {original} from an earlier release, which lacks later safety fixes"),
        remedy: format!("replace the copied runbooks with \"use: {product}\" in the group file"),
    })
}

fn find_original<'a>(digest: &Digest, unsafe_runbooks: &'a str) -> Option<&'a str> {
    let mut entries = unsafe_runbooks.lines().filter_map(|line| line.split_once(' '));
    entries.find(|(listed, _)| *listed == digest.0).map(|(_, original)| original)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_of_unsafe_released_runbook_is_detected_despite_crlf() {
        let list = format!("{} postgresql/force.yaml\n", Digest::of_bytes(b"runbook: force\n").0);
        let find = |text: &str| find_original(&Digest::of_text(text), &list);
        assert_eq!(find("\u{feff}runbook: force\r\n"), Some("postgresql/force.yaml"));
        assert_eq!(find("runbook: other\n"), None);
    }

    #[test]
    fn every_unsafe_runbook_has_a_built_in_replacement() {
        for (digest, original) in UNSAFE_RUNBOOKS.lines().map(|line| line.split_once(' ').unwrap()) {
            let warning = check_copy("this", &Digest(digest.to_owned())).expect(original);
            assert!(warning.remedy.contains(&format!("use: {}@", original.split_once('/').unwrap().0)));
        }
    }
}
