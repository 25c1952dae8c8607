//! Periodic checks by the leader: samples, configuration drift and outages.

pub mod config_drift;
pub mod outage_timer;
pub mod query_cache;
pub mod sampler;
