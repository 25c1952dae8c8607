//! Extracts the standard input of a plan's commands for display to the operator. Destructive statements are often
//! passed on standard input instead of the command line.

use serde::{Deserialize, Serialize};

use super::PlannedTask;
use crate::{ids::HostName, text::TextWithSecrets};

/// A standard input text and the hosts whose commands receive it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedCommandStdin {
    pub hosts: Vec<HostName>,
    /// The standard input text, with passwords masked and secrets shown by name only.
    pub text: String,
}

impl PlannedCommandStdin {
    /// Returns the distinct standard input texts of these tasks.
    pub fn of(tasks: &[PlannedTask]) -> Vec<Self> {
        let mut found: Vec<Self> = Vec::new();
        for task in tasks {
            let Some(text) = task.params.get("stdin").and_then(|stdin| TextWithSecrets::deserialize(stdin).ok()) else {
                continue;
            };
            let (text, host) = (text.masked(), task.host.clone());
            match found.iter_mut().find(|known| known.text == text) {
                Some(known) => known.hosts.push(host),
                None => found.push(Self { hosts: vec![host], text }),
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn plan_shows_identical_stdin_once_with_passwords_masked() {
        let task = |host: &str, stdin: Value| PlannedTask {
            host: host.parse().expect("a name"),
            action: "exec.run".to_owned(),
            params: json!({ "argv": ["/usr/bin/mariadb"], "stdin": stdin }),
            deferred: false,
        };
        let pieces = json!({ "pieces": [
            { "text": "STOP SLAVE;\nCHANGE MASTER TO MASTER_PASSWORD='" }, { "secret": "mariadb" }, { "text": "', MASTER_PORT=3306;" },
        ] });
        let template = "SET PASSWORD FOR a = '${secret('mariadb')}'; SELECT '${found.output}'";
        let tasks = [
            task("h1", json!("SHUTDOWN")),
            task("h2", Value::Null),
            task("h3", json!("SHUTDOWN")),
            task("h4", pieces),
            task("h5", json!(template)),
        ];
        let lines: Vec<String> = PlannedCommandStdin::of(&tasks)
            .into_iter()
            .map(|one| {
                format!("{}: {}", one.hosts.iter().map(HostName::as_str).collect::<Vec<_>>().join(" "), one.text)
            })
            .collect();
        let expected = [
            "h1 h3: SHUTDOWN",
            "h4: STOP SLAVE;\nCHANGE MASTER TO MASTER_PASSWORD=[hidden], MASTER_PORT=3306;",
            "h5: SET PASSWORD FOR a = '[secret mariadb]'; SELECT '${found.output}'",
        ];
        assert_eq!(lines, expected);
    }
}
