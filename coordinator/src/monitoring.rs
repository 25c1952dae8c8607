//! The leader's periodic monitoring: replication status, configuration drift and outage durations.

pub mod assessment;
pub mod config_drift;
pub mod emergency;
pub mod outage_timer;
pub mod query_cache;
pub mod sampler;
