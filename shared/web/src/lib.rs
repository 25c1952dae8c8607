//! Plain HTTP endpoints for load balancers and scripts (role and health checks) and for Prometheus.
//!
//! The endpoints are read-only and expose only what a load balancer needs. If the state is unknown, they return 503.
//!
//! | path | 200 | 503 |
//! | --- | --- | --- |
//! | `/groups/GROUP/primary[/HOST]` | primary, with a valid lease or confirmed by the coordinators | not primary, or
//! unknown |
//! | `/groups/GROUP/writable[/HOST]` | primary, and its server accepts writes | not writable; a coordinator cannot
//! check this |
//! | `/groups/GROUP/standby[/HOST]` | the host belongs to a non-primary member | primary, in no member, or unknown |
//! | `/groups/GROUP/readable[?max_lag=5s]` | a standby that streams within that lag | any other server |
//! | `/health` | the process is healthy | unhealthy |
//! | `/metrics` | Prometheus metrics, if enabled | collection timed out |
//!
//! GET, HEAD and OPTIONS are equivalent, and `OPTIONS /` is the same as `/health`. A trailing slash is ignored. A 503
//! includes the reason. An unknown group or host returns 404, and any other method 405.

mod routes;
mod configuration;
pub mod metrics;
mod server;
mod role_status;

pub use configuration::HttpConfig;
pub use role_status::{HostRoleProvider, HostRoleStatus, UNCONFIRMED_MAX};
pub use server::{HttpServerLimits, serve, serve_with_limits};
