//! Builds a test environment of network namespaces. Any setup error fails the test with full diagnostics.

use baton_lab::{
    cluster::BatonBinaries,
    horizon,
    namespaces::{NamespaceLabOptions, NetworkNamespaceLab},
};

/// Builds the network namespace test environment, using the binaries next to the test executable.
pub fn build_namespace_lab(options: &NamespaceLabOptions) -> NetworkNamespaceLab {
    let helper = horizon::find_lab_binary().expect("cargo builds baton-lab before this test");
    let binaries = BatonBinaries::locate().expect("the programs are built");
    NetworkNamespaceLab::build(helper, binaries, options).unwrap_or_else(|error| panic!("{error:#}"))
}

/// Unwraps a result. On error, panics with the whole chain of error causes.
pub trait UnwrapWithErrorChain<T> {
    fn or_panic(self) -> T;
}

impl<T> UnwrapWithErrorChain<T> for anyhow::Result<T> {
    #[track_caller]
    fn or_panic(self) -> T {
        self.unwrap_or_else(|error| panic!("{error:#}"))
    }
}
