//! The unattended test at full length. `BATON_MINUTES` sets the duration.

use crate::healing::{fixture::minutes_or, unattended::run_for};

mod release {
    use super::*;

    #[test]
    fn group_recovers_from_random_faults_without_operator() {
        run_for(minutes_or(5.0));
    }
}
