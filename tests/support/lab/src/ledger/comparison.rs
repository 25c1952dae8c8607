//! Compares the commit ledger with the rows on a server.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use super::{CommitLedgerEntry, CommitOutcome, TestWriteTargetTable};
use crate::horizon::{PostgresEndpoint, TestEnvironmentError};

/// A row read from a server's ledger tables.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoredLedgerRow {
    pub table: TestWriteTargetTable,
    /// The name of the client that wrote the row.
    pub writer: String,
    /// The sequence number of the client's write attempt that created the row.
    pub number: i64,
    pub payload: String,
    /// The key that the database sequence generated. Set only for rows in [`TestWriteTargetTable::LedgerSession`].
    pub id: Option<i64>,
}

/// The differences between the commit ledger and a server's rows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CommitLedgerComparison {
    /// How many commits of this database were acknowledged.
    pub acknowledged: usize,
    /// Commits that a server acknowledged, but whose rows are missing. These are lost writes.
    pub missing: Vec<CommitLedgerEntry>,
    /// Acknowledged rows whose content or sequence value has changed.
    pub altered: Vec<CommitLedgerEntry>,
    /// Rows that exist more than once.
    pub duplicated: Vec<StoredLedgerRow>,
    /// Rows that exist although no writer sent a COMMIT for them.
    pub unexpected: Vec<StoredLedgerRow>,
    /// The number of commits with an unknown outcome whose rows exist.
    pub unknown_present: usize,
    /// The sequence-generated ids that were given to more than one row, including an acknowledged one. This happens
    /// when a database sequence repeats values after a failover.
    pub reused_ids: BTreeSet<i64>,
}

impl CommitLedgerComparison {
    /// Whether the server holds exactly what was acknowledged.
    pub fn is_exact(&self) -> bool {
        let Self { missing, altered, duplicated: doubled, unexpected, .. } = self;
        missing.is_empty() && altered.is_empty() && doubled.is_empty() && unexpected.is_empty()
    }

    /// Formats the counts for display.
    pub fn summary(&self) -> String {
        format!(
            "{} acknowledged, {} missing, {} altered, {} doubled, {} unexpected, {} unknown but present, {} sequence numbers reused",
            self.acknowledged,
            self.missing.len(),
            self.altered.len(),
            self.duplicated.len(),
            self.unexpected.len(),
            self.unknown_present,
            self.reused_ids.len()
        )
    }
}

/// Reads the ledger's tables on a server, and compares them with the entries of one database.
pub async fn compare(
    entries: &[CommitLedgerEntry],
    place: &str,
    endpoint: &PostgresEndpoint,
) -> Result<CommitLedgerComparison, TestEnvironmentError> {
    let rows = rows(endpoint).await?;
    Ok(compare_rows(entries.iter().filter(|entry| entry.place == place), &rows))
}

async fn rows(endpoint: &PostgresEndpoint) -> Result<Vec<StoredLedgerRow>, TestEnvironmentError> {
    let sql = "select false, writer, number, payload, null::bigint from ledger_entry
               union all select true, writer, number, payload, id from ledger_session";
    let read =
        endpoint.connect().await?.query(sql, &[]).await.map_err(endpoint.sql_error("read the ledger's tables"))?;
    let row = |row: &tokio_postgres::Row| StoredLedgerRow {
        table: if row.get(0) { TestWriteTargetTable::LedgerSession } else { TestWriteTargetTable::LedgerEntry },
        writer: row.get(1),
        number: row.get(2),
        payload: row.get(3),
        id: row.get(4),
    };
    Ok(read.iter().map(row).collect())
}

/// Compares the entries of one database with the rows of one server.
pub fn compare_rows<'a>(
    entries: impl Iterator<Item = &'a CommitLedgerEntry>,
    rows: &[StoredLedgerRow],
) -> CommitLedgerComparison {
    let mut result = CommitLedgerComparison::default();
    let mut present: BTreeMap<(&str, i64), Vec<&StoredLedgerRow>> = BTreeMap::new();
    let mut holders: BTreeMap<i64, BTreeSet<(&str, i64)>> = BTreeMap::new();
    for row in rows {
        present.entry((&row.writer, row.number)).or_default().push(row);
        if let Some(id) = row.id {
            holders.entry(id).or_default().insert((&row.writer, row.number));
        }
    }
    let mut known = BTreeSet::new();
    for entry in entries {
        let key = (entry.writer.as_str(), entry.number);
        known.insert(key);
        let found = present.get(&key).and_then(|rows| rows.first());
        match (entry.outcome, found) {
            (CommitOutcome::Unknown, found) => result.unknown_present += usize::from(found.is_some()),
            (CommitOutcome::Acknowledged, None) => result.missing.push(entry.clone()),
            (CommitOutcome::Acknowledged, Some(row)) => {
                let same = row.table == entry.table && row.payload == entry.payload && row.id == entry.id;
                if !same {
                    result.altered.push(entry.clone());
                }
            }
        }
        if entry.outcome == CommitOutcome::Acknowledged {
            result.acknowledged += 1;
            if let Some(id) = entry.id
                && holders.get(&id).is_some_and(|holders| holders.iter().any(|holder| *holder != key))
            {
                result.reused_ids.insert(id);
            }
        }
    }
    for (key, rows) in present {
        if rows.len() > 1 {
            result.duplicated.extend(rows.iter().skip(1).map(|row| (*row).clone()));
        }
        if !known.contains(&key) {
            result.unexpected.push(rows[0].clone());
        }
    }
    result
}

/// A period in which no write to a database was acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteOutage {
    /// The last acknowledgement before the outage, in Unix milliseconds.
    pub from_ms: i64,
    /// The first acknowledgement after the outage.
    pub to_ms: i64,
    /// The server that acknowledged the last write before the outage.
    pub from: SocketAddr,
    /// The server that acknowledged the first write after the outage.
    pub to: SocketAddr,
}

/// Returns the gaps longer than `longer_than_ms` between a database's acknowledgements, in order. An outage that is
/// ongoing at the end of the ledger is omitted, because its length is unknown.
pub fn outages(entries: &[CommitLedgerEntry], place: &str, longer_than_ms: i64) -> Vec<WriteOutage> {
    let acknowledged =
        |entry: &&CommitLedgerEntry| entry.place == place && entry.outcome == CommitOutcome::Acknowledged;
    let mut times: Vec<&CommitLedgerEntry> = entries.iter().filter(acknowledged).collect();
    times.sort_by_key(|entry| entry.at_ms);
    let pairs = times.windows(2).filter(|pair| pair[1].at_ms - pair[0].at_ms > longer_than_ms);
    pairs
        .map(|pair| WriteOutage {
            from_ms: pair[0].at_ms,
            to_ms: pair[1].at_ms,
            from: pair[0].server,
            to: pair[1].server,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(number: i64, outcome: CommitOutcome) -> CommitLedgerEntry {
        let session = number % 2 == 0;
        CommitLedgerEntry {
            place: "sp/fdb".into(),
            writer: "w".into(),
            number,
            table: if session { TestWriteTargetTable::LedgerSession } else { TestWriteTargetTable::LedgerEntry },
            id: session.then_some(number * 10),
            payload: format!("payload {number}"),
            server: "127.0.11.1:5432".parse().unwrap(),
            at_ms: number * 100,
            outcome,
        }
    }

    fn row(entry: &CommitLedgerEntry) -> StoredLedgerRow {
        let CommitLedgerEntry { table, writer, number, payload, id, .. } = entry.clone();
        StoredLedgerRow { table, writer, number, payload, id }
    }

    #[test]
    fn ledger_comparison_succeeds_when_server_has_every_acknowledged_row() {
        let entries: Vec<CommitLedgerEntry> =
            (1..=4).map(|number| entry(number, CommitOutcome::Acknowledged)).collect();
        let rows: Vec<StoredLedgerRow> = entries.iter().map(row).collect();
        let result = compare_rows(entries.iter(), &rows);
        assert!(result.is_exact());
        assert_eq!((result.acknowledged, result.reused_ids.len()), (4, 0));
    }

    #[test]
    fn ledger_comparison_reports_each_kind_of_row_mismatch() {
        let entries: Vec<CommitLedgerEntry> =
            (1..=5).map(|number| entry(number, CommitOutcome::Acknowledged)).collect();
        let mut rows: Vec<StoredLedgerRow> = entries.iter().map(row).collect();
        rows[0].payload = "changed".into();
        rows.remove(3); // Number 4, with sequence number 40, is lost …
        rows.push(StoredLedgerRow { number: 99, id: Some(40), ..row(&entries[1]) }); // … and its sequence number is reused.
        rows.push(row(&entries[4]));
        let result = compare_rows(entries.iter(), &rows);
        assert_eq!(result.altered, [entries[0].clone()]);
        assert_eq!(result.missing, [entries[3].clone()]);
        assert_eq!(result.duplicated, [row(&entries[4])]);
        assert_eq!(result.unexpected.iter().map(|row| row.number).collect::<Vec<_>>(), [99]);
        assert_eq!(result.reused_ids, BTreeSet::from([40]));
        assert!(!result.is_exact());
    }

    #[test]
    fn unacknowledged_commit_is_neither_lost_nor_unexpected() {
        let entries = [entry(1, CommitOutcome::Unknown), entry(2, CommitOutcome::Unknown)];
        let result = compare_rows(entries.iter(), &[row(&entries[1])]);
        assert!(result.is_exact());
        assert_eq!((result.acknowledged, result.unknown_present), (0, 1));
    }

    #[test]
    fn outage_is_measured_between_consecutive_acknowledged_commits() {
        let mut entries: Vec<CommitLedgerEntry> =
            [1, 2, 30, 31].map(|number| entry(number, CommitOutcome::Acknowledged)).into();
        entries.push(entry(10, CommitOutcome::Unknown));
        let found = outages(&entries, "sp/fdb", 500);
        assert_eq!(found.iter().map(|gap| (gap.from_ms, gap.to_ms)).collect::<Vec<_>>(), [(200, 3000)]);
        assert!(outages(&entries, "ta/fdb", 500).is_empty());
    }
}
