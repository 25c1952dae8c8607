//! Tests of the simulator: its components, rules, protocol and binary.
//!
//! They form a single test binary, because the SQL Server client and its TLS stack dominate the build time.

mod test_ca;
mod clients;

mod sql;
mod world;

mod rules;
mod properties;
mod protocol;
mod program;
mod conformance;
