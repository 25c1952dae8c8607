//! Reads secrets from systemd's credentials, from a private directory, or from a command.
//!
//! A secret file that other users can read is rejected. Error messages never contain a secret's value or a command's
//! output.

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use tokio::io::AsyncReadExt;
use zeroize::Zeroizing;

use super::{Secret, SecretError};
use crate::private_files::{self, UserId};

/// The maximum size of a secret, which is enough for a password or a private key.
pub const SECRET_BYTES_MAX: usize = 64 * 1024;

/// An external command that prints a secret. It is run as `argv` with the secret's name appended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretCommand {
    pub argv: Vec<String>,
    pub timeout: Duration,
}

/// The secret sources, in lookup order.
#[derive(Debug, Clone, Default)]
pub struct SecretStoreOptions {
    /// `$CREDENTIALS_DIRECTORY`, which systemd creates for this process only.
    pub credentials_directory: Option<PathBuf>,
    /// A directory with one file per secret, mode 0600 or 0400, owned by root or the program's user.
    pub directory: Option<PathBuf>,
    pub command: Option<SecretCommand>,
}

/// Reads secrets on every use, so that a rotated secret takes effect immediately.
#[derive(Debug, Clone, Default)]
pub struct SecretStore {
    options: SecretStoreOptions,
}

impl SecretStore {
    pub fn new(options: SecretStoreOptions) -> Self {
        Self { options }
    }

    fn read_file(&self, directory: &Path, name: &str) -> Result<Option<Secret>, SecretError> {
        let own = private_files::this_user();
        let is_credential = self.options.credentials_directory.as_deref() == Some(directory);
        let path = directory.join(name);
        let refuse = |reason: String| secret_file_error(&path, name, &reason, write_secret_hint(&path));
        let Some(mut file) = open(&path, name, own, is_credential)? else { return Ok(None) };
        let mut bytes = Zeroizing::new(Vec::with_capacity(SECRET_BYTES_MAX + 1));
        let read = (&mut file).take(SECRET_BYTES_MAX as u64 + 1).read_to_end(&mut bytes);
        read.map_err(|error| refuse(error.to_string()))?;
        decode_secret(&bytes).map(Some).map_err(refuse)
    }

    async fn read_from_command(&self, command: &SecretCommand, name: &str) -> Result<Secret, SecretError> {
        let program = command.argv.first().map(String::as_str).unwrap_or_default();
        let refuse = |reason: String| {
            SecretError::new(
                btn::SECRET_COMMAND_FAILED,
                format!("the secret command {program:?} failed for secret {name:?}: {reason}"),
                "Run the command on this host as the user that Baton runs as, with the secret's name as its \
                 last argument.",
            )
        };
        let (program, arguments) = command.argv.split_first().ok_or_else(|| refuse("it is empty".into()))?;
        let mut child = tokio::process::Command::new(program)
            .args(arguments)
            .arg(name)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            // Discard stderr, which may contain the secret.
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| refuse(error.to_string()))?;
        let stdout = child.stdout.take().expect("stdout is piped");
        let mut bytes = Zeroizing::new(Vec::with_capacity(SECRET_BYTES_MAX + 1));
        let reading = async {
            stdout.take(SECRET_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).await?;
            child.wait().await
        };
        let status = tokio::time::timeout(command.timeout, reading)
            .await
            .map_err(|_| refuse(format!("it timed out after {:?}", command.timeout)))?
            .map_err(|error| refuse(error.to_string()))?;
        if !status.success() {
            return Err(refuse(format!("it failed with {status}")));
        }
        decode_secret(&bytes).map_err(refuse)
    }
}

/// Opens a secret file, rejecting it if other users can access it. Returns `None` if it does not exist.
fn open(path: &Path, name: &str, user: UserId, is_credential: bool) -> Result<Option<File>, SecretError> {
    let refuse = |reason: String| secret_file_error(path, name, &reason, private_files::remedy(path, user));
    // Do not follow symlinks: anyone who can create one here could point it at any file.
    let file = match private_files::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(_) if path.is_symlink() => {
            return Err(secret_file_error(path, name, "it is a link", write_secret_hint(path)));
        }
        Err(error) => return Err(refuse(error.to_string())),
    };
    // Check the open handle, so that the file cannot be swapped before it is read.
    let metadata = file.metadata().map_err(|error| refuse(error.to_string()))?;
    if !metadata.is_file() {
        return Err(secret_file_error(path, name, "it is not a file", write_secret_hint(path)));
    }
    match private_files::unsafe_permissions_reason(&file, user, is_credential)
        .map_err(|error| refuse(error.to_string()))?
    {
        Some(reason) => Err(refuse(reason)),
        None => Ok(Some(file)),
    }
}

fn secret_file_error(path: &Path, name: &str, reason: &str, remedy: String) -> SecretError {
    let message = format!("cannot read the secret {name:?} from {}: {reason}", path.display());
    SecretError::new(btn::SECRET_FILE_UNUSABLE, message, remedy)
}

/// Returns the advice that an error message gives for a missing or unreadable secret.
fn write_secret_hint(path: &Path) -> String {
    format!("Put its value into the file {} {}.", path.display(), private_files::SECRET_FILE_HINT)
}

/// Checks a file in the secrets directory, and returns a warning if `user` could not use it as a secret. Files whose
/// names are not valid secret names are ignored.
pub(crate) fn check_secret_file(directory: &Path, name: &str, user: UserId) -> Option<String> {
    if !is_plain_name(name) {
        return None;
    }
    open(&directory.join(name), name, user, false).err().map(|refused| refused.to_string())
}

/// Allows letters, digits, `.`, `-` and `_`, without a leading dot, so that a name cannot escape its directory.
fn is_plain_name(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    !name.is_empty() && name.len() <= 100 && !name.starts_with('.') && name.bytes().all(is_plain)
}

/// Decodes a secret, stripping one trailing newline and the byte order mark that editors may add.
fn decode_secret(bytes: &[u8]) -> Result<Secret, String> {
    if bytes.len() > SECRET_BYTES_MAX {
        return Err(format!("it is longer than {SECRET_BYTES_MAX} bytes"));
    }
    if bytes.starts_with(&[0xFF, 0xFE]) || bytes.starts_with(&[0xFE, 0xFF]) {
        return Err("it is UTF-16; save it as UTF-8".to_owned());
    }
    let text = std::str::from_utf8(bytes).map_err(|_| "it is not UTF-8".to_owned())?;
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let text = text.strip_suffix('\n').map(|text| text.strip_suffix('\r').unwrap_or(text)).unwrap_or(text);
    if text.is_empty() {
        return Err("the secret is empty".to_owned());
    }
    Ok(Secret::new(text.to_owned()))
}

impl SecretStore {
    /// Looks up a secret by name in the configured sources.
    pub async fn read(&self, name: &str) -> Result<Secret, SecretError> {
        if !is_plain_name(name) {
            let message = format!("invalid secret name {name:?}: only letters, digits, '.', '-' and '_' are allowed");
            return Err(SecretError::new(
                btn::INVALID_SECRET_NAME,
                message,
                "Correct the name in the file that references the secret.",
            ));
        }
        let mut locations = Vec::new();
        for directory in [&self.options.credentials_directory, &self.options.directory].into_iter().flatten() {
            if let Some(secret) = self.read_file(directory, name)? {
                return Ok(secret);
            }
            locations.push(directory.join(name).display().to_string());
        }
        match &self.options.command {
            Some(command) => self.read_from_command(command, name).await,
            None if locations.is_empty() => Err(SecretError::new(
                btn::NO_SUCH_SECRET,
                format!("cannot read the secret {name:?}: no secret source is configured for this program"),
                "Set \"secrets.directory\" in this program's configuration file.",
            )),
            None => Err(SecretError::new(
                btn::NO_SUCH_SECRET,
                format!("secret {name:?} not found on this host; looked for {}", locations.join(" and ")),
                write_secret_hint(Path::new(locations.last().expect("not empty"))),
            )),
        }
    }
}
