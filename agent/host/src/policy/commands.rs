//! Checks a command against the policy's `commands`, which are whole command lines, and against its `programs`, which
//! may run in any way.

use baton_model::{
    outcome::Fault,
    policy::{CommandLine, CommandPattern, pattern},
};
use baton_platform::os;

use super::Policy;
use crate::system::{paths, real_path::PathAccessHook};

/// Fails with the reason why the entry is invalid.
pub(super) fn parse_entry(entry: &CommandLine) -> Result<CommandPattern, String> {
    if !paths::is_absolute(entry.program()) {
        return Err(format!("the program {:?} must begin with {}", entry.program(), paths::ABSOLUTE_PREFIX));
    }
    CommandPattern::parse(entry)
}

impl Policy {
    pub(super) fn check_command_with_hook(
        &self,
        command: &CommandLine,
        enter: PathAccessHook<'_>,
    ) -> Result<(), Fault> {
        if self.lists_command(command) {
            return Ok(());
        }
        let Err(mut fault) = self.check_program_with_hook(command.program(), enter) else { return Ok(()) };
        if fault.code != btn::PROGRAM_DENIED {
            return Err(fault);
        }

        if self.commands.iter().any(|entry| entry.matches_program(command.program())) {
            fault.message = format!(
                "this host's policy allows the program {:?} only with other arguments, environment, input, \
                 directory or user, or for other actions",
                command.program()
            );
        }
        fault.remedy = format!(
            "To allow it, the host's administrator installs the output of \"baton policy\", or edits {} to add \
             commands = [{}] and {}.",
            self.file.display(),
            command.to_entry(pattern::escape),
            os::RELOAD_HINT
        );
        Err(fault)
    }

    pub(super) fn lists_command(&self, command: &CommandLine) -> bool {
        self.commands.iter().any(|entry| entry.matches(command))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use baton_model::action::Action;
    use serde_json::{Value, json};

    use super::{super::policy_requirements, *};

    fn check(policy: &str, action: &str, params: &Value) -> Result<(), Fault> {
        let policy = Policy::parse(Path::new("policy.toml"), &format!("secrets = ['*']\n{policy}")).expect("a policy");
        policy.check(&policy_requirements(&Action::parse(action, params).expect("an action")))
    }

    #[test]
    fn suggested_entry_allows_only_the_refused_command() {
        let argv = ["/opt/absent/do", "{{.State}}", r"it's \ *"];
        let params = json!({ "argv": argv, "environment": { "A B": "1" }, "stdin": "a\nb" });
        let remedy = check("", "exec.run", &params).expect_err("refused").remedy;
        let line = &remedy[remedy.find("commands = ").expect("a line")..=remedy.rfind(']').expect("its end")];
        assert_eq!(check(line, "exec.run", &params), Ok(()));

        assert!(check(line, "exec.check", &params).is_err(), "a dry run could execute the change");
        let fault = check(line, "exec.run", &json!({ "argv": argv })).expect_err("refused");
        assert!(fault.code == "BTN-0403" && fault.message.contains("only with other arguments"), "{fault}");
    }

    #[test]
    fn client_of_mysql_actions_runs_nowhere_else() {
        let policy = r#"commands = [
            { argv = ["/opt/absent/mariadb"], only_for = "mysql.*", environment = { MYSQL_PWD = "${secret('db')}" } },
        ]"#;
        let password = json!({ "pieces": [{ "secret": "db" }] });
        let mut server = json!({
            "flavor": "mariadb", "client": "/opt/absent/mariadb", "host": "db1", "user": "baton", "password": password,
        });
        assert_eq!(check(policy, "mysql.state", &json!({ "server": server })), Ok(()));

        let command = json!({ "argv": ["/opt/absent/mariadb"], "environment": { "MYSQL_PWD": password } });
        for action in ["exec.run", "exec.check", "wait.until"] {
            assert!(check(policy, action, &command).is_err(), "{action}");
        }
        server["environment"] = json!({ "MYSQL_HOME": "/tmp" });
        assert!(check(policy, "mysql.state", &json!({ "server": server })).is_err());
    }

    #[test]
    fn programs_run_with_any_arguments_and_processes_not_at_all() {
        let params = json!({ "argv": ["/opt/absent/do", "x"], "stdin": "y" });
        assert_eq!(check("programs = ['/opt/absent/do']", "exec.run", &params), Ok(()));
        assert!(check("processes = ['/opt/absent/do']", "exec.run", &params).is_err());
        for program in ["do", "/opt/absent/do"] {
            let stop = json!({ "program": program });
            assert_eq!(check("processes = ['/opt/absent/do']", "process.stop", &stop), Ok(()));
            assert!(check("commands = [{ argv = ['/opt/absent/do'] }]", "process.stop", &stop).is_err());
        }
    }

    #[test]
    fn invalid_entry_is_refused_with_its_place() {
        for (entry, reason) in [
            ("{ argv = [] }", "must begin with /"),
            ("{ argv = ['apt-get'] }", "must begin with /"),
            ("{ argv = ['/bin/do', '{{*}}'] }", "invalid regular expression"),
            ("{ argv = ['/bin/do'], env = {} }", "env"),
            ("{ argv = ['/bin/do'], only_for = 'mysql' }", "mysql.*"),
        ] {
            let error = Policy::parse(Path::new("policy.toml"), &format!("\ncommands = [{entry}]")).expect_err(entry);
            let error = error.to_string();
            assert!(error.contains("BTN-0409") && error.contains("line 2") && error.contains(reason), "{error}");
        }
    }
}
