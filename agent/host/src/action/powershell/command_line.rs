//! Chooses how PowerShell receives the wrapper script: as the site's own file, as the installed file, or encoded in the
//! command line.

use std::path::Path;

use base64::{Engine, engine::general_purpose::STANDARD};
use baton_model::outcome::Fault;

use crate::system::blocking;

const SCRIPT: &str = include_str!("../../../../../deploy/windows/baton-cmdlet.ps1");
const SCRIPT_NAME: &str = "baton-cmdlet.ps1";
const SIGNATURE_START: &str = "# SIG # Begin signature block";

/// Returns the command line that runs the wrapper script. `configured` is `powershell_script` of `agent.toml`.
pub async fn build(shell: &str, configured: Option<&Path>) -> Result<Vec<String>, Fault> {
    let options = match configured {
        Some(path) => configured_options(path).await?,
        None => default_options(std::env::current_exe().ok().as_deref()).await,
    };
    Ok([shell, "-NoProfile", "-NonInteractive"].map(str::to_owned).into_iter().chain(options).collect())
}

/// A site that names a script may forbid the other ways, so there is no fallback. The script may come from another
/// release, as long as its first line names the same protocol.
async fn configured_options(path: &Path) -> Result<Vec<String>, Fault> {
    let problem = match read_script(path).await {
        Ok(text) if text.lines().next() == SCRIPT.lines().next() => {
            return Ok(vec!["-File".to_owned(), path.display().to_string()]);
        }
        Ok(_) => format!("its first line is not {:?}", SCRIPT.lines().next().unwrap_or_default()),
        Err(error) => error.to_string(),
    };
    Err(Fault::new(
        btn::SCRIPT_UNUSABLE,
        format!("cannot use powershell_script {}: {problem}", path.display()),
        format!("Copy {SCRIPT_NAME} from this release's Windows archive there, and sign it if your site requires it."),
    ))
}

/// Uses the script next to the agent only if it is current and signed. A group policy may refuse an unsigned file, but
/// does not apply to an encoded command.
async fn default_options(agent: Option<&Path>) -> Vec<String> {
    let bypass = |option: &str, value: &str| ["-ExecutionPolicy", "Bypass", option, value].map(str::to_owned).into();
    if let Some(path) = agent.map(|agent| agent.with_file_name(SCRIPT_NAME))
        && read_script(&path).await.is_ok_and(|text| is_signed_built_in(&text))
    {
        return bypass("-File", &path.display().to_string());
    }
    let utf16: Vec<u8> = SCRIPT.encode_utf16().flat_map(u16::to_le_bytes).collect();
    bypass("-EncodedCommand", &STANDARD.encode(utf16))
}

/// The script is ASCII, so dropping all other bytes decodes it from UTF-8 and UTF-16, with any byte order mark.
async fn read_script(path: &Path) -> std::io::Result<String> {
    let bytes = blocking::read(path).await?;
    Ok(bytes.into_iter().filter(|byte| (1..0x80).contains(byte)).map(char::from).collect())
}

/// Whether this is the built-in script with a signature, whatever its line endings.
fn is_signed_built_in(text: &str) -> bool {
    text.split_once(SIGNATURE_START).is_some_and(|(code, _)| code.trim_end().lines().eq(SCRIPT.trim_end().lines()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn signed_script() -> String {
        format!("\u{feff}{SCRIPT}\n{SIGNATURE_START}\n# AAAA\n# SIG # End signature block\n").replace('\n', "\r\n")
    }

    #[tokio::test]
    async fn installed_script_is_used_only_if_current_and_signed() {
        let directory = tempfile::tempdir().expect("a directory");
        let (agent, script) = (directory.path().join("baton-agent.exe"), directory.path().join(SCRIPT_NAME));
        let encoded = default_options(Some(&agent)).await;
        assert_eq!(encoded[2], "-EncodedCommand");
        assert!(SCRIPT.is_ascii() && encoded[3].len() < 32_000, "Windows limits a command line to 32767 characters");
        let outdated = signed_script().replace("8192", "80");
        for (text, expected) in
            [(signed_script(), "-File"), (outdated, "-EncodedCommand"), (SCRIPT.to_owned(), "-EncodedCommand")]
        {
            fs::write(&script, text).expect("written");
            assert_eq!(default_options(Some(&agent)).await[2], expected);
        }
    }

    #[tokio::test]
    async fn configured_script_runs_without_bypass_or_fallback() {
        let directory = tempfile::tempdir().expect("a directory");
        let script = directory.path().join("signed.ps1");
        assert_eq!(build("/pwsh", Some(&script)).await.expect_err("no file").code, "BTN-0548");
        fs::write(&script, SCRIPT.replace("protocol 2", "protocol 3")).expect("written");
        assert_eq!(build("/pwsh", Some(&script)).await.expect_err("another protocol").code, "BTN-0548");
        fs::write(&script, signed_script()).expect("written");
        let expected = ["/pwsh", "-NoProfile", "-NonInteractive", "-File", script.to_str().expect("text")];
        assert_eq!(build("/pwsh", Some(&script)).await.expect("usable"), expected);
    }
}
