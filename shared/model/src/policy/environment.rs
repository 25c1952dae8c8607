//! Lists the environment variables that affect which code a program runs. Only these variables need an entry in the
//! agent's policy.
//!
//! Shells, the dynamic loader and most interpreters use such variables to load code before an allowed script even
//! starts. Other listed variables make a tool start a different program, or connect to a different server.
//!
//! Most of them are also removed by sudo. The rest are newer than sudo's list, or belong to tools that admin scripts
//! call. Variables that only a particular script interprets are not listed.

/// The environment variables that are allowed without a policy entry if the directories they name are safe.
pub const DIRECTORY_VARIABLES: &[&str] = &["HOME", "PATH"];

const SENSITIVE_NAMES: &[&str] = &[
    "BASHOPTS",
    "BASH_ENV",
    "CDPATH",
    "CLASSPATH",
    "DOTNET_STARTUP_HOOKS",
    "ENV",
    "FPATH",
    "GCONV_PATH",
    "GIT_SSH",
    "GIT_SSH_COMMAND",
    "GLIBC_TUNABLES",
    "GLOBIGNORE",
    "HOME",
    "HOSTALIASES",
    "IFS",
    "JAVA_TOOL_OPTIONS",
    "JDK_JAVA_OPTIONS",
    "LESSCLOSE",
    "LESSOPEN",
    "LOCALDOMAIN",
    "LOCPATH",
    "NLSPATH",
    "NODE_OPTIONS",
    "NODE_PATH",
    "NULLCMD",
    "OPENSSL_CONF",
    "OPENSSL_ENGINES",
    "OPENSSL_MODULES",
    "PATH",
    "PERLIO_DEBUG",
    "PERLLIB",
    "PHPRC",
    "PHP_INI_SCAN_DIR",
    "PS4",
    "PSModulePath",
    "PSQLRC",
    "READNULLCMD",
    "RES_OPTIONS",
    "RSYNC_RSH",
    "RUBYLIB",
    "RUBYOPT",
    "SHELLOPTS",
    "SQLCMDINI",
    "TAR_OPTIONS",
    "TCLLIBPATH",
    "TERMCAP",
    "TERMPATH",
    "TMPPREFIX",
    "ZDOTDIR",
    "_JAVA_OPTIONS",
];
const SENSITIVE_PREFIXES: &[&str] = &["BASH_FUNC_", "KRB5_CONFIG", "LD_", "LUA_", "PERL5", "PYTHON", "TERMINFO"];
/// Commonly used Python environment variables that do not affect which code runs.
const HARMLESS: &[&str] =
    &["PYTHONDONTWRITEBYTECODE", "PYTHONHASHSEED", "PYTHONIOENCODING", "PYTHONUNBUFFERED", "PYTHONUTF8"];
/// Windows-specific environment variables that affect which code a program runs. Case-insensitive.
const WINDOWS_NAMES: [&str; 12] = [
    "COMSPEC",
    "CORECLR_PROFILER",
    "COR_PROFILER",
    "HOMEDRIVE",
    "HOMEPATH",
    "PATH",
    "PATHEXT",
    "PSMODULEPATH",
    "SYSTEMDRIVE",
    "SYSTEMROOT",
    "USERPROFILE",
    "WINDIR",
];

/// Whether a variable of this name needs an entry in the policy on every operating system.
pub fn is_sensitive(name: &str) -> bool {
    SENSITIVE_NAMES.contains(&name)
        || (SENSITIVE_PREFIXES.iter().any(|beginning| name.starts_with(beginning)) && !HARMLESS.contains(&name))
}

/// Whether a variable of this name needs an entry in the policy of a Windows host, in addition to those above.
pub fn is_sensitive_on_windows(name: &str) -> bool {
    WINDOWS_NAMES.iter().any(|known| known.eq_ignore_ascii_case(name))
}

/// Returns the name as the program sees it: environment entries are split at the first `=`.
pub fn effective_name(name: &str) -> &str {
    name.split('=').next().unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_code_loading_environment_variables_are_sensitive() {
        let zsh = ["NULLCMD", "READNULLCMD", "TMPPREFIX", "ZDOTDIR"];
        let tools = ["GIT_SSH_COMMAND", "KRB5_CONFIG", "LESSOPEN", "RSYNC_RSH", "SQLCMDINI", "TERMINFO_DIRS"];
        let resolver = ["HOSTALIASES", "LOCALDOMAIN", "RES_OPTIONS"];
        for name in [&zsh[..], &tools, &resolver].concat() {
            assert!(is_sensitive(name), "{name}");
        }
        for name in ["KRB5CCNAME", "LANG", "PGPASSWORD", "PYTHONUNBUFFERED", "TERM", "TMPDIR", "TZ"] {
            assert!(!is_sensitive(name), "{name}");
        }
    }
}
