//! Exports this binary's replacements for the C functions `getrandom` and `clock_gettime`. Libraries that look these up
//! by name at run time then get the replacements too.

fn main() {
    for symbol in ["getrandom", "clock_gettime"] {
        println!("cargo:rustc-link-arg-bins=-Wl,--export-dynamic-symbol={symbol}");
    }
}
