//! Warns about policy entries that look valid but allow nothing, such as `"/bin/grep -q"` or two names in one string.
//! These are only warnings, so that existing policies keep working.

use baton_platform::config::ConfigSource;

use super::PolicyFile;
use crate::system::paths;

/// Returns one warning line per finding.
pub(super) fn lint_policy(file: &PolicyFile, source: &ConfigSource) -> Vec<String> {
    let lists = [
        ("services", &file.services),
        ("paths", &file.paths),
        ("programs", &file.programs),
        ("processes", &file.processes),
        ("databases", &file.databases),
        ("windows_auth_hosts", &file.windows_auth_hosts),
        ("users", &file.users),
        ("secrets", &file.secrets),
        ("environment", &file.environment),
        ("cmdlets", &file.cmdlets),
        ("dns_names", &file.dns_names),
        ("start_conditions", &file.start_conditions),
        ("postgres", &file.postgres),
        ("virtual_ips", &file.virtual_ips),
    ];
    let entries = lists.iter().flat_map(|(key, list)| list.iter().enumerate().map(move |entry| (*key, entry)));
    let warnings = entries.filter_map(|(key, (number, entry))| {
        let problem = lint_entry(key, entry)?;
        let location = source.location(&[key, &number.to_string()]);
        Some(format!("BTN-0324 {location}: {entry:?} in {key} {problem}"))
    });
    let probes_warning = (file.probes == Some(false)).then(|| {
        let location = source.location(&["probes"]);
        format!("BTN-0324 {location}: \"probes = false\" has no effect, because a policy always applies to probes")
    });
    warnings.chain(probes_warning).collect()
}

fn lint_entry(key: &str, entry: &str) -> Option<String> {
    let problem = if let Some(remedy) = baton_encoding::find_stray_character(entry).and_then(baton_encoding::remedy) {
        return Some(format!("allows nothing: {remedy}"));
    } else if entry.trim() != entry {
        "has leading or trailing whitespace, which must match literally: remove it"
    } else if entry.contains(char::is_control) {
        r"allows nothing: in double quotes \ begins an escape, as \t for a tab. Write it in single quotes"
    } else if matches!(key, "paths" | "programs" | "processes") && entry.ends_with(paths::SEPARATORS) {
        "matches no file: append * for the files in that directory, or ** to include subdirectories"
    } else if key == "programs" && has_arguments(entry) {
        "is read as one file name: list a program with its arguments under commands"
    } else if matches!(key, "paths" | "programs" | "processes") {
        if !entry.contains(", /") {
            return None;
        }
        "is read as one entry: quote each path separately"
    } else if key == "environment" && entry.contains('=') {
        "allows nothing: write only the variable's name"
    } else if key == "environment" && entry.contains(['*', '?', '[']) {
        "allows nothing, because patterns are not supported here: list each variable by its full name"
    } else if key == "virtual_ips" && entry.contains(['*', '?', '[']) && entry.contains('/') {
        "allows nothing: write a pattern without the prefix length"
    } else if key == "postgres" && !entry.contains(['/', '*', '?', '[']) {
        "allows nothing: write the server as the runbook does, as in 15/main, or its data directory"
    } else if key == "postgres" && entry.starts_with('/') && !entry.contains(", /") {
        return None;
    } else if entry.contains(',') || (key != "databases" && entry.contains(char::is_whitespace)) {
        "is read as one name: quote each name separately"
    } else {
        return None;
    };
    Some(problem.to_owned())
}

/// Whether an entry contains arguments. Directories may have spaces in their names, as in `/opt/My App/bin/run`.
fn has_arguments(program: &str) -> bool {
    let name = paths::last_component(program);
    name.contains(' ') || program.contains(" -") || (program.contains(" /") && !program.contains(", /"))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::Policy;

    fn warnings_for(text: &str) -> String {
        Policy::parse(Path::new("policy.toml"), text).expect("the policy parses despite warnings").warnings().join("\n")
    }

    #[test]
    fn ineffective_policy_entries_produce_warnings_with_location() {
        for (line, expected) in [
            (
                r#"programs = ["/bin/true", "/bin/grep -q"]"#,
                "1:26: \"/bin/grep -q\" in programs is read as one file name",
            ),
            (
                r#"programs = ["/bin/cat /etc/hosts"]"#,
                "1:13: \"/bin/cat /etc/hosts\" in programs is read as one file name",
            ),
            (
                r#"services = ["dtService, av-manager"]"#,
                "1:13: \"dtService, av-manager\" in services is read as one name",
            ),
            (r#"services = ["dtService av-manager"]"#, "is read as one name"),
            (r#"paths = ["/etc/hosts "]"#, "trailing whitespace"),
            (r#"paths = ["/etc/hosts, /etc/motd"]"#, "is read as one entry"),
            (r#"paths = ["/etc/app/"]"#, "1:10: \"/etc/app/\" in paths matches no file: append *"),
            (r#"paths = ["/srv\new\fdb"]"#, "allows nothing: in double quotes"),
            (r"paths = ['/srv/app/**']", ""),
            ("secrets = [\"slony\u{a0}\"]", r"allows nothing: \u{a0} is a no-break space"),
            (r#"environment = ["PATH=/bin"]"#, "only the variable's name"),
            (
                r#"environment = ["PATH", "LD_*"]"#,
                "1:24: \"LD_*\" in environment allows nothing, because patterns are not supported",
            ),
            (r#"postgres = ["postgresql@15-main"]"#, "allows nothing: write the server as the runbook does"),
            (r#"postgres = ["15/main, 15/shop"]"#, "is read as one name"),
            (r#"postgres = ["15/*", "/srv/my data/15"]"#, ""),
            (r#"programs = ["/opt/My App/bin/run", "/usr/lib/*/bin/slon"]"#, ""),
            (r#"paths = ["/srv/a,b/**"]"#, ""),
            (r#"databases = ["10.0.0.1:5432/my db"]"#, ""),
        ] {
            let found = warnings_for(line);
            let is_right =
                if expected.is_empty() { found.is_empty() } else { found.starts_with("BTN-0324 policy.toml:") };
            assert!(is_right && found.contains(expected), "{line}: {found}");
        }
    }

    #[test]
    fn only_disabling_probes_produces_warning() {
        assert!(warnings_for("probes = false").starts_with("BTN-0324 policy.toml:1:"));
        assert_eq!([warnings_for(""), warnings_for("probes = true")], ["", ""]);
    }
}
