//! Finds the services that a failover cluster manages. The cluster lists them in the registry while it runs.

use std::ptr;

use windows_sys::Win32::{
    Foundation::ERROR_SUCCESS,
    System::Registry::{
        HKEY, HKEY_LOCAL_MACHINE, KEY_READ, RRF_RT_REG_SZ, RegCloseKey, RegEnumKeyExW, RegGetValueW, RegOpenKeyExW,
    },
};

const RESOURCES: &str = r"Cluster\Resources";
/// Maximum length of a registry key name, in UTF-16 code units.
const NAME_MAX: usize = 256;

/// Returns the name of the Windows failover cluster resource that manages a service, if any.
pub fn resource_of(service: &str) -> Option<String> {
    let resources = RegistryKey::open(RESOURCES)?;
    (0..).map_while(|index| resources.subkey_name(index)).find_map(|id| {
        let text = |key: &str, value: &str| resources.text(&format!(r"{id}{key}"), value);
        let kind = text("", "Type").unwrap_or_default();
        let instance = || service_of_instance(&kind, text(r"\Parameters", "InstanceName").as_deref());
        let service_name = text(r"\Parameters", "ServiceName").or_else(instance)?;
        service_name.eq_ignore_ascii_case(service).then(|| text("", "Name").unwrap_or(id.clone()))
    })
}

/// Derives the Windows service name from a SQL Server cluster resource, which records only the instance name.
fn service_of_instance(kind: &str, instance: Option<&str>) -> Option<String> {
    let instance = instance?;
    let is_default = instance.is_empty() || instance.eq_ignore_ascii_case("MSSQLSERVER");
    match (kind, is_default) {
        ("SQL Server", true) => Some("MSSQLSERVER".to_owned()),
        ("SQL Server", false) => Some(format!("MSSQL${instance}")),
        ("SQL Server Agent", true) => Some("SQLSERVERAGENT".to_owned()),
        ("SQL Server Agent", false) => Some(format!("SQLAgent${instance}")),
        _ => None,
    }
}

struct RegistryKey(HKEY);

impl RegistryKey {
    /// Opens a key under `HKEY_LOCAL_MACHINE`. Returns `None` if the key does not exist, as on a host that runs no
    /// cluster service.
    fn open(path: &str) -> Option<Self> {
        let (path, mut key) = (wide(path), ptr::null_mut());
        // SAFETY: the path is NUL-terminated and the output pointer is valid.
        let result = unsafe { RegOpenKeyExW(HKEY_LOCAL_MACHINE, path.as_ptr(), 0, KEY_READ, &mut key) };
        if result == ERROR_SUCCESS { Some(Self(key)) } else { None }
    }

    /// Returns the name of the subkey at this index.
    fn subkey_name(&self, index: u32) -> Option<String> {
        let (mut name, mut length) = ([0_u16; NAME_MAX], NAME_MAX as u32);
        let no_class = ptr::null_mut();
        // SAFETY: the key is open and the buffer is as long as stated. The optional output pointers are null.
        let result = unsafe {
            RegEnumKeyExW(
                self.0,
                index,
                name.as_mut_ptr(),
                &mut length,
                ptr::null(),
                no_class,
                ptr::null_mut(),
                ptr::null_mut(),
            )
        };
        (result == ERROR_SUCCESS).then(|| String::from_utf16_lossy(&name[..length as usize]))
    }

    fn text(&self, key: &str, value: &str) -> Option<String> {
        let (key, value) = (wide(key), wide(value));
        let mut text = [0_u16; 1024];
        let mut bytes = size_of_val(&text) as u32;
        // SAFETY: the key is open, both names are NUL-terminated, and the buffer is as long as stated.
        let result = unsafe {
            let (kind, buffer) = (ptr::null_mut(), text.as_mut_ptr().cast());
            RegGetValueW(self.0, key.as_ptr(), value.as_ptr(), RRF_RT_REG_SZ, kind, buffer, &mut bytes)
        };
        let length = (bytes as usize / size_of::<u16>()).saturating_sub(1);
        (result == ERROR_SUCCESS).then(|| String::from_utf16_lossy(&text[..length]))
    }
}

impl Drop for RegistryKey {
    fn drop(&mut self) {
        // SAFETY: the handle is open, and nothing uses it any more.
        unsafe { RegCloseKey(self.0) };
    }
}

fn wide(text: &str) -> Vec<u16> {
    text.encode_utf16().chain([0]).collect()
}
