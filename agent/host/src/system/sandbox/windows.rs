//! Windows has no namespaces, so no sandbox can exist.

use std::{io, path::Path};

use tokio::process::{Child, Command};

use super::blocking::BlockingCallHandle;

pub const TEMPORARY_DIRECTORY: &str = "tmp";

pub enum SandboxInit {}

#[derive(Debug, Clone)]
pub struct Sandbox(());

pub fn check_available() -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

impl Sandbox {
    pub fn create(_: &Path, _: &BlockingCallHandle) -> io::Result<(Self, SandboxInit)> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn disconnect(&self, _: &BlockingCallHandle) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn configure(&self, _: &mut Command) {}

    pub fn spawn(&self, _: &mut Command) -> io::Result<Child> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl SandboxInit {
    pub fn kill(self) -> io::Result<()> {
        match self {}
    }
}
