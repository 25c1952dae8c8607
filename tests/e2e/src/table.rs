//! Table-driven tests that generate one test per case.

/// Declares a module with one async test per case. Each test calls the
/// given check function with its case. They are long tests, because each builds a whole installation.
#[macro_export]
macro_rules! table_tests {
    (
        mod $module:ident => $check:ident;
        $($name:ident: $value:expr,)+
    ) => {
        mod $module {
            mod long {
                use super::super::*;

                $(
                    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                    async fn $name() {
                        $check($value).await;
                    }
                )+
            }
        }
    };
}
