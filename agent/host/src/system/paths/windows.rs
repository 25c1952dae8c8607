//! Path rules on Windows: `C:\directory\file` or `\\server\share\directory\file`.

use std::{
    borrow::Cow,
    path::{Component, Path, Prefix},
};

use baton_model::{digest::Digest, policy::environment};

pub const SEPARATORS: [char; 2] = ['\\', '/'];
pub(super) const CASE_SENSITIVE: bool = false;
/// The prefix of an absolute path, for messages.
pub const ABSOLUTE_PREFIX: &str = r"C:\ or \\server\share";
/// An example program directory, for messages.
pub const EXAMPLE_PROGRAM_DIRECTORY: &str = r"C:\Program Files\App\";

/// The number of hash characters appended to a directory name. It is long enough to keep the names on one host
/// distinct.
const DIGEST_CHARS: usize = 12;
/// Reserved device names, in any directory and with any extension.
const DEVICES: [&str; 6] = ["AUX", "CON", "CONIN$", "CONOUT$", "NUL", "PRN"];
/// Prefixes that form a reserved Windows device name when followed by a digit, such as `COM1`.
const NUMBERED_DEVICES: [&str; 2] = ["COM", "LPT"];

/// Whether a path, or a pattern of paths, is absolute.
pub fn is_absolute(text: &str) -> bool {
    let mut chars = text.chars();
    let is_on_a_drive = match (chars.next(), chars.next(), chars.next()) {
        (Some(drive), Some(':'), Some(separator)) => drive.is_ascii_alphabetic() && SEPARATORS.contains(&separator),
        _ => false,
    };
    let share = text.strip_prefix(r"\\").or_else(|| text.strip_prefix("//"));
    // Accept `\\` only if a letter or digit follows, as in a network path. This excludes device paths (`\\.\`), and
    // paths that Windows does not normalize (`\\?\`).
    is_on_a_drive || share.is_some_and(|share| share.starts_with(|first: char| first.is_alphanumeric()))
}

/// Whether a path is absolute and contains no `.`, `..`, alternate data stream or device name. Two different paths of
/// this form refer to different files, unless they differ only in letter case or use links or 8.3 short names.
pub fn is_normal(path: &Path) -> bool {
    path.is_absolute()
        && path.components().all(|part| match part {
            Component::Prefix(prefix) => matches!(prefix.kind(), Prefix::Disk(_) | Prefix::UNC(..)),
            Component::RootDir => true,
            Component::Normal(name) => name.to_str().is_some_and(is_plain),
            Component::CurDir | Component::ParentDir => false,
        })
}

/// Whether the name has no alternate data stream (`a.txt:b`), is not a device, and has no trailing dot or space, which
/// Windows strips.
fn is_plain(name: &str) -> bool {
    let stem = name.split('.').next().unwrap_or_default().trim_end().to_uppercase();
    let is_numbered = |device: &&str| {
        let number = stem.strip_prefix(*device).unwrap_or_default();
        matches!(number, "¹" | "²" | "³") || number.len() == 1 && number.bytes().all(|digit| digit.is_ascii_digit())
    };
    let is_device = DEVICES.contains(&stem.as_str()) || NUMBERED_DEVICES.iter().any(is_numbered);
    !is_device && !name.contains(':') && !name.ends_with(['.', ' '])
}

/// Whether two names mean the same file.
pub fn is_same(one: &str, other: &str) -> bool {
    let normalize = |text: &str| text.replace('/', r"\").to_lowercase();
    normalize(one) == normalize(other)
}

/// Returns the directory name to use for a failover group or step name. A name that has upper-case letters or is not a
/// plain Windows file name gets a hash suffix, so that different names never share a directory.
pub fn directory_name(name: &str) -> Cow<'_, str> {
    let is_usable = is_plain(name) && !name.contains(char::is_uppercase);
    if is_usable {
        return Cow::Borrowed(name);
    }
    Cow::Owned(format!("{}-{}", name.to_lowercase(), &Digest::of(&name).0[..DIGEST_CHARS]))
}

/// A program's name without its extension: `sqlservr` for `sqlservr.exe`.
pub fn program_name(name: &str) -> &str {
    let extension = name.len().checked_sub(4).and_then(|at| name.get(at..));
    let is_program = extension.is_some_and(|extension| extension.eq_ignore_ascii_case(".exe"));
    if is_program { &name[..name.len() - 4] } else { name }
}

/// Whether a platform-specific environment variable affects which code a program runs.
pub fn affects_code_loading(name: &str) -> bool {
    environment::is_sensitive_on_windows(name)
}
