//! Enumerates the crash test cases and selects them by runbook, process to kill, crash moment or shard.

use anyhow::Result;

use crate::{
    cell::CrashTestCase,
    crash_target::{CrashTiming, ProcessToCrash},
    procedure::RUNBOOKS,
};

/// Returns all crash test cases, ordered by runbook, process to kill and crash moment. Cases that have no process to
/// kill are included.
pub fn all() -> Vec<CrashTestCase> {
    let mut cells = Vec::new();
    for runbook in RUNBOOKS {
        for party in ProcessToCrash::ALL.into_iter().filter(|party| runbook.has_passive_cells || !party.is_passive()) {
            let in_statement = party == ProcessToCrash::Database && runbook.has_statement_crashes();
            let moments = CrashTiming::ALL.into_iter().chain(in_statement.then_some(CrashTiming::Statement));
            cells.extend(moments.map(|moment| CrashTestCase { runbook, party, moment }));
        }
    }
    cells
}

/// Filters that select which crash test cases to run.
#[derive(Debug, Clone, Default)]
pub struct CrashTestCaseFilter {
    /// Name prefixes of runbooks or products. Empty selects all.
    pub only: Vec<String>,
    pub parties: Vec<ProcessToCrash>,
    pub moments: Vec<CrashTiming>,
    /// Selects only the fixed cell of each runbook.
    pub is_sample: bool,
    pub shard: Option<CrashMatrixShard>,
}

/// Part `number` of the crash matrix, when it is split into `total` nearly equal parts. `number` starts at 1.
///
/// Test cases that share a test environment stay in one shard. The runbooks of one product also stay together where
/// possible, because each shard must repeat the fault-free runs that it compares with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CrashMatrixShard {
    pub number: usize,
    pub total: usize,
}

impl std::str::FromStr for CrashMatrixShard {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let numbers = text.split_once('/').and_then(|(one, all)| Some((one.parse().ok()?, all.parse().ok()?)));
        match numbers {
            Some((number, total)) if (1..=total).contains(&number) => Ok(Self { number, total }),
            _ => Err("expected K/N, with K between 1 and N".to_owned()),
        }
    }
}

impl std::fmt::Display for CrashMatrixShard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.number, self.total)
    }
}

impl CrashMatrixShard {
    fn select_cells(self, cells: &[CrashTestCase]) -> Vec<CrashTestCase> {
        let mut indices: Vec<usize> = (0..cells.len()).collect();
        indices.sort_by_key(|number| (cells[*number].runbook.product, cells[*number].party, cells[*number].moment));
        let edge = |number: usize| cells.len() * number / self.total;
        let mut shard = indices[edge(self.number - 1)..edge(self.number)].to_vec();
        shard.sort_unstable();
        shard.into_iter().map(|number| cells[number]).collect()
    }
}

impl CrashTestCaseFilter {
    pub fn cells(&self) -> Result<Vec<CrashTestCase>> {
        let known = |name: &String| RUNBOOKS.iter().any(|runbook| runbook.id().starts_with(name.as_str()));
        if let Some(unknown) = self.only.iter().find(|name| !known(name)) {
            let names: Vec<String> = RUNBOOKS.iter().map(|runbook| runbook.id()).collect();
            anyhow::bail!("unknown runbook {unknown}; available runbooks: {}", names.join(", "));
        }
        let mut cells = all();
        cells.retain(|cell| {
            (self.only.is_empty() || self.only.iter().any(|name| cell.runbook.id().starts_with(name.as_str())))
                && (self.parties.is_empty() || self.parties.contains(&cell.party))
                && (self.moments.is_empty() || self.moments.contains(&cell.moment))
                && (!self.is_sample || cell.runbook.sample == (cell.party, cell.moment))
        });
        Ok(match self.shard {
            Some(shard) => shard.select_cells(&cells),
            None => cells,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use baton_lab::postgresql::PRODUCT_VERSION;
    use baton_test_kit::{products, repository};

    use super::*;
    use crate::series;

    /// The runbooks without cells, and why.
    const EXEMPT: &[(&str, &str)] = &[
        ("avaya-pom@1/drill", "switchover with another default for one input"),
        ("avaya-pom@1/rejoin", "the steps of stop and resume-data-movement, and the actions of Genesys' reseed"),
        ("dns@1/restore", "a repair with one step, whose action is killed at every point in every_action"),
        ("genesys-framework@1/rejoin", "the steps of reseed, and a step of switchback"),
        ("genesys-framework@1/restore-names", "one step of failover"),
        ("horizon-daas@1/adopt", "its changes are the steps of switchover that edit files and restart services"),
        ("mysql@1/failover", "the same file as that of mariadb"),
        ("mysql@1/rejoin", "the blocks of mariadb, and a clone that is killed in every_action"),
        ("mysql@1/start", "the same file as that of mariadb"),
        ("mysql@1/switchover", "the same file as that of mariadb"),
        ("persistent-chat@1/adopt", "its actions are those of failover that remove log shipping and move the pool"),
        ("persistent-chat@1/force", "its actions are those of failover"),
        ("persistent-chat@1/rejoin", "its changes are the blocks of failback that save and replace a database"),
        ("persistent-chat@1/start", "its changes are the steps of failover that follow the role transfer"),
        ("persistent-chat@1/switchover", "its actions are those of failover and failback"),
        ("pgbouncer@1/restore", "a repair with one step, whose action is killed at every point in every_action"),
        ("postgresql@3/confirm-consumers", "one action that changes no host"),
        ("postgresql@3/detach", NO_TASK),
        ("postgresql@3/drain", "its steps are the block with which patch and restart take a member out"),
        ("postgresql@3/rearm", NO_TASK),
        ("postgresql@3/stop", "its only action is pg.shut_down, whose agent every_action kills"),
        ("rehearsal@1/rehearse", "one action without a lasting effect, whose agent the healing tests kill"),
        ("sqlserver@1/failover", "its steps are the shared blocks of the failover of genesys-framework"),
        ("sqlserver@1/rejoin", "its actions are those of the reseed of genesys-framework, and one of every_action"),
        ("sqlserver@1/switchover", "its actions are those of the switchback of genesys-framework"),
        ("teradata-data-mover@1/force", "its changes are the blocks of failover, and a step of start"),
        ("virtual-ip@1/restore", "a repair with one step, whose action is killed at every point in every_action"),
    ];
    const NO_TASK: &str = "a repair that sends no task to a host, so no kill has a step to interrupt";

    fn versioned(product: &str) -> String {
        match product {
            "postgresql" => format!("{product}@{PRODUCT_VERSION}"),
            _ => format!("{product}@1"),
        }
    }

    #[test]
    fn crash_matrix_covers_every_shipped_runbook() {
        // This variant of failover has no file of its own.
        let mut shipped = BTreeSet::from([format!("postgresql@{PRODUCT_VERSION}/force")]);
        // Version 2 has the same runbook files.
        for (product, directory) in products::versions().into_iter().filter(|(id, _)| id != "postgresql@2") {
            for (file, path) in products::product_files(&directory).unwrap() {
                if repository::read(path).lines().any(|line| line.starts_with("runbook:")) {
                    let name = file.trim_start_matches("mysql-family-").trim_end_matches(".yaml");
                    shipped.insert(format!("{product}/{name}"));
                }
            }
        }
        for &(runbook, reason) in EXEMPT {
            assert!(shipped.remove(runbook), "{runbook} is exempt as {reason}, but is not shipped");
        }
        let covered: BTreeSet<String> =
            RUNBOOKS.iter().map(|runbook| format!("{}/{}", versioned(runbook.product), runbook.name)).collect();
        let different: Vec<&String> = shipped.symmetric_difference(&covered).collect();
        assert!(different.is_empty(), "RUNBOOKS in procedure.rs and deploy/products differ in {different:?}");
    }

    #[test]
    fn shards_cover_every_crash_test_case_exactly_once() {
        let cells = all();
        for total in [1, 2, 7, cells.len(), cells.len() + 3] {
            let mut parts: Vec<CrashTestCase> =
                (1..=total).flat_map(|number| CrashMatrixShard { number, total }.select_cells(&cells)).collect();
            let mut all = cells.clone();
            parts.sort_unstable();
            all.sort_unstable();
            assert_eq!(parts, all, "{total}");
        }
    }

    #[test]
    fn sharding_rarely_splits_test_cases_that_share_an_environment() {
        let cells: Vec<CrashTestCase> = all().into_iter().filter(|cell| cell.no_victim_reason().is_none()).collect();
        let whole = series::of_cells(&cells).len();
        let total = 5;
        let parts =
            (1..=total).map(|number| series::of_cells(&CrashMatrixShard { number, total }.select_cells(&cells)).len());
        assert!(parts.sum::<usize>() < whole + 4 * total, "only a few environments may be split across shards");
    }

    #[test]
    fn sample_covers_every_runbook_party_and_moment() {
        let sample = CrashTestCaseFilter { is_sample: true, ..CrashTestCaseFilter::default() }.cells().unwrap();
        assert_eq!(Vec::from_iter(sample.iter().map(|cell| cell.runbook)), RUNBOOKS);
        assert_eq!(sample.iter().find(|cell| cell.no_victim_reason().is_some()), None);
        for cell in all() {
            assert!(sample.iter().any(|sampled| sampled.party == cell.party), "{}", cell.party);
            assert!(sample.iter().any(|sampled| sampled.moment == cell.moment), "{}", cell.moment);
        }
    }

    #[test]
    fn one_runbook_of_each_product_kills_passive_processes() {
        for cells in all().chunk_by(|one, other| one.runbook.product == other.runbook.product) {
            let passive = cells.iter().filter(|cell| cell.party.is_passive());
            let runbooks: BTreeSet<&str> = passive.map(|cell| cell.runbook.name).collect();
            assert_eq!(runbooks.len(), 1, "{}: {runbooks:?}", cells[0].runbook.product);
        }
    }

    #[test]
    fn crash_test_filter_rejects_unknown_runbook_name() {
        let selection =
            CrashTestCaseFilter { only: vec!["avaya-pom/failover".to_owned()], ..CrashTestCaseFilter::default() };
        assert!(selection.cells().unwrap_err().to_string().contains("avaya-pom/switchover"));
        let selection = CrashTestCaseFilter {
            only: vec!["avaya-pom/switchover".to_owned()],
            parties: vec![ProcessToCrash::Leader],
            moments: vec![CrashTiming::Before],
            ..CrashTestCaseFilter::default()
        };
        assert_eq!(selection.cells().unwrap().len(), 1);
    }
}
