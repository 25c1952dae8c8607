//! The HTTP endpoints for load balancers and Prometheus.

pub mod metrics;
pub mod status;
