//! Windows implementation of private files, based on ACLs.
//!
//! A private ACL allows only this process's user, SYSTEM and Administrators. If it is set on a directory, the contents
//! inherit it. A file or directory created inside a private directory gets no ACL of its own.

use std::{
    ffi::c_void,
    fs::{self, File, Metadata, OpenOptions},
    io,
    os::windows::{
        ffi::OsStrExt,
        fs::{MetadataExt, OpenOptionsExt},
        io::{AsRawHandle, BorrowedHandle},
    },
    path::Path,
    ptr,
};

use windows_sys::Win32::{
    Foundation::{CloseHandle, ERROR_SUCCESS, HANDLE, LocalFree},
    Security::{
        ACCESS_ALLOWED_ACE, ACE_HEADER, ACL,
        Authorization::{
            ConvertSidToStringSidW, ConvertStringSecurityDescriptorToSecurityDescriptorW, GetNamedSecurityInfoW,
            GetSecurityInfo, SDDL_REVISION_1, SE_FILE_OBJECT, SetNamedSecurityInfoW,
        },
        DACL_SECURITY_INFORMATION, EqualSid, GetAce, GetSecurityDescriptorControl, GetSecurityDescriptorDacl,
        GetTokenInformation, INHERIT_ONLY_ACE, INHERITED_ACE, IsWellKnownSid, OWNER_SECURITY_INFORMATION,
        PROTECTED_DACL_SECURITY_INFORMATION, PSECURITY_DESCRIPTOR, PSID, SE_DACL_PROTECTED, SECURITY_ATTRIBUTES,
        TOKEN_QUERY, TOKEN_USER, TokenUser, UNPROTECTED_DACL_SECURITY_INFORMATION, WinBuiltinAdministratorsSid,
        WinCreatorOwnerRightsSid, WinLocalSystemSid,
    },
    Storage::FileSystem::{CreateDirectoryW, FILE_ATTRIBUTE_REPARSE_POINT, FILE_FLAG_OPEN_REPARSE_POINT},
    System::Threading::{GetCurrentProcess, OpenProcessToken},
};

use super::FileAccess;

/// The user that a file is checked for. On Windows this is always the current process's user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UserId;

/// Text for error messages that says how to fix a file that other users can access.
pub const ADVICE: &str = "restrict access to SYSTEM and Administrators";
/// Text for error messages that says which permissions a secret file needs.
pub const SECRET_FILE_HINT: &str = "and restrict access to SYSTEM and Administrators";

/// The maximum path length, in UTF-16 code units, for creating a directory with an explicit ACL. A directory with a
/// longer path inherits its parent's ACL instead.
const NAME_MAX: usize = 240;
/// The ACE types that grant access, unconditionally or conditionally.
const ALLOW_ACE_TYPES: [u8; 2] = [0, 9];
/// TrustedInstaller, which owns the files of Windows itself.
const TRUSTED_INSTALLER_SID: &str = "S-1-5-80-956008885-3418522649-1831038044-1853292631-2271478464";

/// Rights that allow changing or deleting any file or directory: `DELETE`, `WRITE_DAC`, `WRITE_OWNER`, `GENERIC_ALL`
/// and `GENERIC_WRITE`.
const CONTROL_ACCESS_MASK: u32 = 0x0001_0000 | 0x0004_0000 | 0x0008_0000 | 0x1000_0000 | 0x4000_0000;
/// The access mask for modifying a file.
const WRITE_ACCESS_MASK: u32 = CONTROL_ACCESS_MASK | 0x2 | 0x4;
/// The access rights on a directory that allow replacing a file in it. The right to add files is not included, because
/// it does not allow replacing an existing one.
const REPLACE_ACCESS_MASK: u32 = CONTROL_ACCESS_MASK | 0x40;
/// An access mask that matches every ACL entry, including inherit-only ones.
const ANY_ACCESS_MASK: u32 = u32::MAX;

/// The user of this process.
pub fn this_user() -> UserId {
    UserId
}

/// Returns the user that the service runs as. On Windows this is always the current user.
pub fn user_with(_: &Path) -> UserId {
    UserId
}

/// Creates a private directory and any missing parents.
pub fn create_dir_all(path: &Path) -> io::Result<()> {
    let missing = path.ancestors().take_while(|ancestor| !ancestor.as_os_str().is_empty() && !ancestor.exists()).last();
    if let Some(first) = missing {
        match create_private(first) {
            // Another process created the directory first, which is fine.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            result => result?,
        }
    }
    fs::create_dir_all(path)
}

fn create_private(path: &Path) -> io::Result<()> {
    let name = wide(path);
    let parent_directory =
        path.parent().filter(|parent_directory| !parent_directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
    if name.len() > NAME_MAX || is_private(parent_directory) {
        return fs::create_dir(path);
    }
    let acl = SecurityDescriptor::private("OICI")?;
    let attributes = SECURITY_ATTRIBUTES {
        nLength: size_of::<SECURITY_ATTRIBUTES>() as u32,
        lpSecurityDescriptor: acl.0,
        bInheritHandle: 0,
    };
    // SAFETY: `name` is NUL-terminated, and the security descriptor outlives the call.
    check_bool(unsafe { CreateDirectoryW(name.as_ptr(), &attributes) })
}

/// Whether only trusted users can access the path.
///
/// Files created in such a directory should keep the inherited ACL. Setting an explicit ACL would add the current user,
/// who may be an administrator using a personal account. The agent runs as SYSTEM and does not trust personal accounts.
fn is_private(path: &Path) -> bool {
    untrusted_user_with_access(path, ANY_ACCESS_MASK).is_ok_and(|other| other.is_none())
}

/// Options for opening a file. A new file inherits its directory's ACL; an existing one keeps its own.
pub fn options() -> OpenOptions {
    OpenOptions::new()
}

/// Options for opening a log file.
pub fn options_for_group() -> OpenOptions {
    OpenOptions::new()
}

/// Opens a file for reading without following symlinks.
pub fn open(path: &Path) -> io::Result<File> {
    let file = File::options().read(true).custom_flags(FILE_FLAG_OPEN_REPARSE_POINT).open(path)?;
    let found = file.metadata()?;
    // The flag `FILE_FLAG_OPEN_REPARSE_POINT` avoids following symlinks, but it also prevents reading a file that
    // Windows has deduplicated. Such a file is a reparse point without being a symlink. Reopen it without the flag.
    let is_deduplicated = found.file_attributes() & FILE_ATTRIBUTE_REPARSE_POINT != 0 && !found.is_symlink();
    if is_deduplicated { File::open(path) } else { Ok(file) }
}

/// Returns the SID (such as `S-1-1-0`) of an untrusted user who can modify or replace the file. Set `is_directory` if
/// `path` is a parent directory of the file being checked.
pub fn writer(path: &Path, is_directory: bool) -> io::Result<Option<String>> {
    untrusted_user_with_access(path, if is_directory { REPLACE_ACCESS_MASK } else { WRITE_ACCESS_MASK })
}

/// Returns the SID of an untrusted user who has any of these access rights.
fn untrusted_user_with_access(path: &Path, rights: u32) -> io::Result<Option<String>> {
    let (name, mut acl, mut descriptor) = (wide(path), ptr::null_mut(), ptr::null_mut());
    // SAFETY: `name` is NUL-terminated. The output pointers are valid, or null if not requested.
    let status = unsafe {
        GetNamedSecurityInfoW(
            name.as_ptr(),
            SE_FILE_OBJECT,
            DACL_SECURITY_INFORMATION,
            ptr::null_mut(),
            ptr::null_mut(),
            &mut acl,
            ptr::null_mut(),
            &mut descriptor,
        )
    };
    check_error_code(status)?;
    // Keep the security descriptor alive until the end of the function, because it owns the ACL's memory.
    let _descriptor = SecurityDescriptor(descriptor);
    // SAFETY: as above.
    unsafe { find_untrusted_trustee(acl, rights, &TokenUserBuffer::of_this_process()?) }
}

/// Returns why an open file is unsafe for a secret, if it is. Checking the open handle ensures that the checked file is
/// the one that is read.
pub fn unsafe_permissions_reason(file: &File, _: UserId, _is_credential: bool) -> io::Result<Option<String>> {
    let (mut owner, mut acl, mut descriptor) = (ptr::null_mut(), ptr::null_mut(), ptr::null_mut());
    // SAFETY: the file is open. The output pointers are valid, or null if not requested.
    let status = unsafe {
        GetSecurityInfo(
            file.as_raw_handle(),
            SE_FILE_OBJECT,
            OWNER_SECURITY_INFORMATION | DACL_SECURITY_INFORMATION,
            &mut owner,
            ptr::null_mut(),
            &mut acl,
            ptr::null_mut(),
            &mut descriptor,
        )
    };
    check_error_code(status)?;
    // Keep the security descriptor alive until the end of the function, because it owns the memory of the owner SID and
    // the ACL.
    let _descriptor = SecurityDescriptor(descriptor);
    let process_user = TokenUserBuffer::of_this_process()?;
    // SAFETY: the descriptor holds the owner.
    if !unsafe { is_trusted(owner, &process_user) } {
        let owner = unsafe { name_of(owner) }?;
        return Ok(Some(format!("it is owned by {owner}, not by SYSTEM, Administrators or this program's user")));
    }
    // SAFETY: the descriptor keeps the ACL alive.
    let trustee = unsafe { find_untrusted_trustee(acl, ANY_ACCESS_MASK, &process_user) }?;
    Ok(trustee.map(|trustee| format!("{trustee} can access it")))
}

/// Returns the suggested fix for a secret file that [`unsafe_permissions_reason`] rejected.
pub fn remedy(path: &Path, _: UserId) -> String {
    let file = path.display();
    // `icacls /reset` removes the permissions that were granted explicitly on the file.
    format!(
        "Run \"icacls {file} /setowner *S-1-5-32-544\", \"icacls {file} /reset\" and \"icacls {file} /inheritance:r /grant:r *S-1-5-18:F *S-1-5-32-544:F\" on this host."
    )
}

/// Whether untrusted users can access the file.
pub fn is_exposed(path: &Path) -> io::Result<bool> {
    Ok(unsafe_permissions_reason(&File::open(path)?, UserId, false)?.is_some())
}

/// Always returns `None`. On Windows, missing access is detected only when the file is opened.
pub fn refusal(_: &Metadata, _: UserId, _: FileAccess) -> Option<String> {
    None
}

/// Does nothing on Windows, where the file inherits the directory's ACL.
pub fn leave_to_owner_of(_: &Path, _: &File) -> io::Result<()> {
    Ok(())
}

/// Whether root owns the file. Windows has no root.
pub fn belongs_to_root(_: &Path) -> bool {
    false
}

/// Returns the SID of a process's user, such as `S-1-5-18`.
pub fn user_of(process: BorrowedHandle<'_>) -> io::Result<String> {
    let user = TokenUserBuffer::of(process.as_raw_handle())?;
    // SAFETY: the structure is valid.
    unsafe { name_of(user.sid()) }
}

/// Returns the SID of this process's user.
pub fn own_user() -> io::Result<String> {
    // SAFETY: the structure is valid.
    unsafe { name_of(TokenUserBuffer::of_this_process()?.sid()) }
}

/// Restricts a file to this process's user, SYSTEM and Administrators. An already private file keeps its ACL.
pub fn protect(path: &Path) -> io::Result<()> {
    if is_private(path) {
        return Ok(());
    }
    let acl = SecurityDescriptor::private("")?;
    set_acl(path, &acl, PROTECTED_DACL_SECURITY_INFORMATION)
}

/// Copies the ACL of another file in the same directory to a new file.
pub fn share_as(path: &Path, other: &Path) -> io::Result<()> {
    let (name, mut acl, mut descriptor) = (wide(other), ptr::null_mut(), ptr::null_mut());
    // SAFETY: `name` is NUL-terminated. The output pointers are valid, or null if not requested.
    let status = unsafe {
        GetNamedSecurityInfoW(
            name.as_ptr(),
            SE_FILE_OBJECT,
            DACL_SECURITY_INFORMATION,
            ptr::null_mut(),
            ptr::null_mut(),
            &mut acl,
            ptr::null_mut(),
            &mut descriptor,
        )
    };
    check_error_code(status)?;
    let descriptor = SecurityDescriptor(descriptor);
    let (mut control, mut revision) = (0, 0);
    // SAFETY: the descriptor and the output pointers are valid.
    check_bool(unsafe { GetSecurityDescriptorControl(descriptor.0, &mut control, &mut revision) })?;
    let is_protected = control & SE_DACL_PROTECTED != 0;
    // If the other file's ACL is entirely inherited, the new file already has the same ACL. Do not copy it then,
    // because users of a network share are often not allowed to change permissions.
    //
    // SAFETY: the descriptor keeps the ACL alive.
    if !is_protected && unsafe { is_inherited(acl) }? {
        return Ok(());
    }
    let protection =
        if is_protected { PROTECTED_DACL_SECURITY_INFORMATION } else { UNPROTECTED_DACL_SECURITY_INFORMATION };
    set_acl(path, &descriptor, protection)
}

fn set_acl(path: &Path, descriptor: &SecurityDescriptor, protection: u32) -> io::Result<()> {
    let (name, mut is_present, mut acl, mut is_default) = (wide(path), 0, ptr::null_mut(), 0);
    // SAFETY: the descriptor and the output pointers are valid.
    check_bool(unsafe { GetSecurityDescriptorDacl(descriptor.0, &mut is_present, &mut acl, &mut is_default) })?;
    // SAFETY: `name` is NUL-terminated, and the descriptor keeps the ACL alive.
    let status = unsafe {
        SetNamedSecurityInfoW(
            name.as_ptr(),
            SE_FILE_OBJECT,
            DACL_SECURITY_INFORMATION | protection,
            ptr::null_mut(),
            ptr::null_mut(),
            acl,
            ptr::null(),
        )
    };
    check_error_code(status)
}

/// Returns an ACL entry (ACE) and its header.
///
/// # Safety
/// `acl` must be valid.
unsafe fn entry(acl: *const ACL, index: u32) -> io::Result<(*mut c_void, ACE_HEADER)> {
    let mut entry = ptr::null_mut();
    // SAFETY: the ACL is valid, and `GetAce` rejects an out-of-range index.
    check_bool(unsafe { GetAce(acl, index, &mut entry) })?;
    // SAFETY: every entry begins with this header.
    Ok((entry, unsafe { *entry.cast::<ACE_HEADER>() }))
}

/// Whether all entries of an ACL are inherited.
///
/// # Safety
/// `acl` must be valid or null.
unsafe fn is_inherited(acl: *const ACL) -> io::Result<bool> {
    // SAFETY: the structure is valid.
    let count = if acl.is_null() { 0 } else { u32::from(unsafe { (*acl).AceCount }) };
    for index in 0..count {
        // SAFETY: the ACL is valid.
        let (_, header) = unsafe { entry(acl, index) }?;
        if u32::from(header.AceFlags) & INHERITED_ACE == 0 {
            return Ok(false);
        }
    }
    Ok(count > 0)
}

/// Returns the SID of an untrusted user to whom the ACL grants any of these rights.
///
/// # Safety
/// `acl` must be valid or null.
unsafe fn find_untrusted_trustee(
    acl: *const ACL,
    rights: u32,
    process_user: &TokenUserBuffer,
) -> io::Result<Option<String>> {
    if acl.is_null() {
        return Ok(Some("everybody".to_owned()));
    }
    // SAFETY: the structure is valid.
    for index in 0..u32::from(unsafe { (*acl).AceCount }) {
        // SAFETY: the ACL is valid.
        let (entry, header) = unsafe { entry(acl, index) }?;
        let applies = rights == ANY_ACCESS_MASK || u32::from(header.AceFlags) & INHERIT_ONLY_ACE == 0;
        if !applies || !ALLOW_ACE_TYPES.contains(&header.AceType) {
            continue;
        }
        let entry = entry.cast::<ACCESS_ALLOWED_ACE>();
        // SAFETY: both types of entries begin with these two fields.
        let (mask, trustee) = unsafe { ((*entry).Mask, (&raw mut (*entry).SidStart).cast()) };
        // SAFETY: the entry holds a valid SID.
        if mask & rights != 0 && !unsafe { is_trusted(trustee, process_user) } {
            // SAFETY: as above.
            let trustee = unsafe { name_of(trustee) }?;
            if trustee != TRUSTED_INSTALLER_SID {
                return Ok(Some(trustee));
            }
        }
    }
    Ok(None)
}

/// # Safety
/// `trustee` must be a valid SID.
unsafe fn is_trusted(trustee: PSID, process_user: &TokenUserBuffer) -> bool {
    let known = [WinLocalSystemSid, WinBuiltinAdministratorsSid, WinCreatorOwnerRightsSid];
    // SAFETY: both SIDs are valid.
    unsafe {
        known.iter().any(|kind| IsWellKnownSid(trustee, *kind) != 0) || EqualSid(trustee, process_user.sid()) != 0
    }
}

/// Formats a SID, such as `S-1-1-0`. The account name is not looked up, because the domain controller may be
/// unreachable.
///
/// # Safety
/// `trustee` must be a valid SID.
pub unsafe fn name_of(trustee: PSID) -> io::Result<String> {
    let mut text = ptr::null_mut();
    // SAFETY: the output pointer is valid.
    check_bool(unsafe { ConvertSidToStringSidW(trustee, &mut text) })?;
    // SAFETY: the string is NUL-terminated.
    let name = unsafe {
        let length = (0..).take_while(|at| *text.add(*at) != 0).count();
        String::from_utf16_lossy(std::slice::from_raw_parts(text, length))
    };
    // SAFETY: the system allocated the text for this call.
    unsafe { LocalFree(text.cast()) };
    Ok(name)
}

/// A security descriptor that the system has allocated.
struct SecurityDescriptor(PSECURITY_DESCRIPTOR);

impl SecurityDescriptor {
    /// Builds a security descriptor that grants access only to this process's user, SYSTEM and Administrators.
    /// `inherits` holds the inheritance flags in SDDL syntax, such as `OICI`.
    fn private(inherits: &str) -> io::Result<Self> {
        let user = own_user()?;
        let entries = ["SY", "BA", &user].map(|trustee| format!("(A;{inherits};FA;;;{trustee})"));
        let text: Vec<u16> = format!("D:P{}", entries.concat()).encode_utf16().chain([0]).collect();
        let mut descriptor = ptr::null_mut();
        // SAFETY: the string is NUL-terminated, and the output pointer is valid.
        check_bool(unsafe {
            ConvertStringSecurityDescriptorToSecurityDescriptorW(
                text.as_ptr(),
                SDDL_REVISION_1,
                &mut descriptor,
                ptr::null_mut(),
            )
        })?;
        Ok(Self(descriptor))
    }
}

impl Drop for SecurityDescriptor {
    fn drop(&mut self) {
        // SAFETY: the system has allocated it, and nothing uses it any more.
        unsafe { LocalFree(self.0) };
    }
}

/// A buffer that holds the `TOKEN_USER` structure of a process's access token. The structure contains a pointer into
/// this same buffer, so the buffer is boxed to keep it from moving.
struct TokenUserBuffer(Box<[u64; 32]>);

impl TokenUserBuffer {
    fn of_this_process() -> io::Result<Self> {
        // SAFETY: the call takes no arguments, and its handle needs no closing.
        Self::of(unsafe { GetCurrentProcess() })
    }

    fn of(process: HANDLE) -> io::Result<Self> {
        let mut token: HANDLE = ptr::null_mut();
        // SAFETY: the process handle is open, and the output pointer is valid.
        check_bool(unsafe { OpenProcessToken(process, TOKEN_QUERY, &mut token) })?;
        let (mut user, mut length) = (Box::new([0_u64; 32]), 0);
        // SAFETY: the buffer is as long as stated.
        let status = check_bool(unsafe {
            GetTokenInformation(token, TokenUser, user.as_mut_ptr().cast(), size_of_val(&*user) as u32, &mut length)
        });
        // SAFETY: the token was opened above.
        unsafe { CloseHandle(token) };
        status.map(|()| Self(user))
    }

    fn sid(&self) -> PSID {
        // SAFETY: the call has filled it in, and it has not moved since.
        unsafe { (*self.0.as_ptr().cast::<TOKEN_USER>()).User.Sid }
    }
}

fn check_bool(status: i32) -> io::Result<()> {
    if status != 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn check_error_code(status: u32) -> io::Result<()> {
    if status == ERROR_SUCCESS { Ok(()) } else { Err(io::Error::from_raw_os_error(status.cast_signed())) }
}

fn wide(path: &Path) -> Vec<u16> {
    path.as_os_str().encode_wide().chain([0]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_directory_contents_are_private_on_windows() {
        let directory = tempfile::tempdir().unwrap();
        let nested = directory.path().join("state").join("runs");
        create_dir_all(&nested).unwrap();
        create_dir_all(&nested).unwrap();
        let path = nested.join("key");
        options().write(true).create_new(true).open(&path).unwrap();
        protect(&path).unwrap();
        assert_eq!(unsafe_permissions_reason(&open(&path).unwrap(), UserId, false).unwrap(), None);
    }
}
