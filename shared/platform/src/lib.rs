//! What every Baton process needs: certificates, connections, clocks, random numbers, configuration, logs, a clean end.
//!
//! Nothing here knows groups, plans or runs. Network, clock and random numbers are passed in ([`dial::Dial`],
//! [`listen::Listen`], [`clock::Clock`], [`random::Random`]), so that a whole cluster runs in a simulation.

pub mod address;
pub mod dial;
pub mod listen;

pub mod ca;
pub mod identity;
pub mod tls;
pub mod enrolment;

pub mod backoff;
pub mod clock;
pub mod random;

pub mod atomic_file;
pub mod causes;
pub mod config;
pub mod named_files;
pub mod private;
pub mod secrets;
pub mod shutdown;
pub mod supervisor;
pub mod system;
pub mod systems;
pub mod telemetry;
