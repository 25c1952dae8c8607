//! The duties of the leader. It announces its leader term, sends what is due, and watches deadlines and
//! reachability. It asks hosts for samples, compares them, and checks whether runbooks could run. It renews
//! leases, starts automatic failovers and booked runs, and sends notices. It raises the cluster's level,
//! keeps the list of coordinators true, and hands over to a coordinator that reaches more hosts.

pub mod task;

pub mod assigner;
pub mod booker;
pub mod comparer;
pub mod dispatcher;
pub mod fellow;
pub mod fences;
pub mod old_primary;
pub mod lease_renewal;
pub mod leveller;
pub mod notifier;
pub mod ordered;
pub mod peer_checks;
pub mod reachability;
pub mod readiness_check;
pub mod roll;
pub mod sampler;
pub mod steward;
pub mod handover;
pub mod automatic_failover;

pub use assigner::Assigner;
pub use automatic_failover::AutomaticFailover;
pub use booker::{Booker, BookerTask};
pub use comparer::Comparer;
pub use dispatcher::{Dispatcher, Means};
pub use fellow::{Fellow, Fellows};
pub use handover::Handover;
pub use lease_renewal::LeaseRenewal;
pub use leveller::Leveller;
pub use notifier::{Notifier, NotifierTask};
pub use peer_checks::PeerChecks;
pub use reachability::Reachability;
pub use readiness_check::ReadinessCheck;
pub use sampler::Sampler;
pub use steward::Steward;
pub use task::{Activation, ActivationReason, LeaderTask, LeaderTaskDriver};
