//! Warns about unedited copies of released runbooks that lack later safety fixes.

use baton_model::{diagnostic::ConfigDiagnostic, digest::Digest};

const UNSAFE_COPY: &str = "BTN-0023";
/// The runbooks from earlier releases that lack later safety fixes. All of them move the primary role or overwrite a
/// database. Each line holds one version's SHA-256 digest and its path under `deploy/runbooks`.
const UNSAFE_RUNBOOKS: &str = include_str!("unsafe_runbooks.txt");

pub fn unsafe_copy_warnings(files: &[(String, String)]) -> Vec<ConfigDiagnostic> {
    files.iter().filter_map(|(path, text)| check_file(path, text, UNSAFE_RUNBOOKS)).collect()
}

fn check_file(path: &str, text: &str, unsafe_runbooks: &str) -> Option<ConfigDiagnostic> {
    let digest = Digest::of_bytes(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").as_bytes());
    let original = unsafe_runbooks.lines().find_map(|line| line.strip_prefix(digest.0.as_str()))?.trim();
    let (product, _) = original.split_once('/')?;
    Some(ConfigDiagnostic {
        file: path.to_owned(),
        line: 1,
        column: 1,
        code: UNSAFE_COPY,
        message: format!("this is a copy of {original} from an earlier release, which lacks later safety fixes"),
        remedy: format!("replace the copied runbooks with \"use: {product}@1\" in the group file"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_of_unsafe_released_runbook_is_detected_despite_crlf() {
        let list = format!("{} postgresql/force.yaml\n", Digest::of_bytes(b"runbook: force\n").0);
        let warning = check_file("ours.yaml", "\u{feff}runbook: force\r\n", &list).unwrap();
        assert!(warning.message.contains("postgresql/force.yaml") && warning.remedy.contains("use: postgresql@1"));
        assert_eq!(check_file("ours.yaml", "runbook: other\n", &list), None);
    }
}
