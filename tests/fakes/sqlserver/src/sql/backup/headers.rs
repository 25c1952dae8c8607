//! Result sets of RESTORE HEADERONLY and FILELISTONLY, which show a backup file's metadata.

use super::media::{SqlBackupFile, StoredBackupSet};
use crate::interface::{SqlType, SqlValue};
use crate::sql::rows::{SqlResultSet, nullable, text};

const GUID: SqlType = SqlType::UniqueIdentifier;
const LSN: SqlType = SqlType::Numeric { precision: 25 };
const fn nvarchar(length: u16) -> SqlType {
    SqlType::NVarChar { length }
}

pub fn header_rows(media: &SqlBackupFile) -> SqlResultSet {
    let mut rows = SqlResultSet::of(&[
        ("BackupName", nvarchar(128)),
        ("BackupDescription", nvarchar(255)),
        ("BackupType", SqlType::SmallInt),
        ("ExpirationDate", SqlType::DateTime),
        ("Compressed", SqlType::Bit),
        ("Position", SqlType::SmallInt),
        ("DeviceType", SqlType::TinyInt),
        ("UserName", nvarchar(128)),
        ("ServerName", nvarchar(128)),
        ("DatabaseName", nvarchar(128)),
        ("DatabaseVersion", SqlType::Int),
        ("DatabaseCreationDate", SqlType::DateTime),
        ("BackupSize", SqlType::Numeric { precision: 20 }),
        ("FirstLSN", LSN),
        ("LastLSN", LSN),
        ("CheckpointLSN", LSN),
        ("DatabaseBackupLSN", LSN),
        ("BackupStartDate", SqlType::DateTime),
        ("BackupFinishDate", SqlType::DateTime),
        ("SortOrder", SqlType::SmallInt),
        ("CodePage", SqlType::SmallInt),
        ("UnicodeLocaleId", SqlType::Int),
        ("UnicodeComparisonStyle", SqlType::Int),
        ("CompatibilityLevel", SqlType::TinyInt),
        ("SoftwareVendorId", SqlType::Int),
        ("SoftwareVersionMajor", SqlType::Int),
        ("SoftwareVersionMinor", SqlType::Int),
        ("SoftwareVersionBuild", SqlType::Int),
        ("MachineName", nvarchar(128)),
        ("Flags", SqlType::Int),
        ("BindingID", GUID),
        ("RecoveryForkID", GUID),
        ("Collation", nvarchar(128)),
        ("FamilyGUID", GUID),
        ("HasBulkLoggedData", SqlType::Bit),
        ("IsSnapshot", SqlType::Bit),
        ("IsReadOnly", SqlType::Bit),
        ("IsSingleUser", SqlType::Bit),
        ("HasBackupChecksums", SqlType::Bit),
        ("IsDamaged", SqlType::Bit),
        ("BeginsLogChain", SqlType::Bit),
        ("HasIncompleteMetaData", SqlType::Bit),
        ("IsForceOffline", SqlType::Bit),
        ("IsCopyOnly", SqlType::Bit),
        ("FirstRecoveryForkID", GUID),
        ("ForkPointLSN", LSN),
        ("RecoveryModel", nvarchar(60)),
        ("DifferentialBaseLSN", LSN),
        ("DifferentialBaseGUID", GUID),
        ("BackupTypeDescription", nvarchar(60)),
        ("BackupSetGUID", GUID),
        ("CompressedBackupSize", SqlType::BigInt),
        ("containment", SqlType::TinyInt),
        ("KeyAlgorithm", nvarchar(32)),
        ("EncryptorThumbprint", SqlType::VarBinary { length: 20 }),
        ("EncryptorType", nvarchar(32)),
    ]);
    for set in &media.sets {
        rows.push(header(set));
    }
    rows
}

/// Returns the RESTORE HEADERONLY result for a partly written backup file. All columns are NULL except a placeholder
/// name, the position and the device type.
pub fn incomplete_header_rows() -> SqlResultSet {
    let mut rows = header_rows(&SqlBackupFile::default());
    let row = rows.columns.iter().map(|column| match column.name.as_str() {
        "BackupName" => text("*** INCOMPLETE ***"),
        "Position" => SqlValue::SmallInt(1),
        "DeviceType" => SqlValue::TinyInt(2),
        _ => SqlValue::Null,
    });
    let row = row.collect();
    rows.push(row);
    rows
}

fn header(set: &StoredBackupSet) -> Vec<SqlValue> {
    let header = &set.header;
    let log = header.kind == 'L';
    let no = SqlValue::Bit(false);
    vec![
        nullable(set.backup_name.as_deref(), text),
        SqlValue::Null,
        SqlValue::SmallInt(if log { 2 } else { 1 }),
        SqlValue::Null,
        no.clone(),
        SqlValue::SmallInt(i16::try_from(header.position).unwrap_or(i16::MAX)),
        SqlValue::TinyInt(2),
        text(&set.user),
        text(&header.server),
        text(&header.database),
        SqlValue::Int(957),
        SqlValue::DateTime(set.created),
        SqlValue::Numeric(i128::from(header.size)),
        SqlValue::Numeric(header.first),
        SqlValue::Numeric(header.last),
        SqlValue::Numeric(header.checkpoint),
        SqlValue::Numeric(header.database_backup),
        SqlValue::DateTime(header.started),
        SqlValue::DateTime(header.finished),
        SqlValue::SmallInt(52),
        SqlValue::SmallInt(0),
        SqlValue::Int(1033),
        SqlValue::Int(196_609),
        SqlValue::TinyInt(160),
        SqlValue::Int(4608),
        SqlValue::Int(16),
        SqlValue::Int(0),
        SqlValue::Int(4085),
        text(&header.server),
        SqlValue::Int(512),
        SqlValue::Guid(header.family),
        SqlValue::Guid(header.last_fork),
        text("SQL_Latin1_General_CP1_CI_AS"),
        SqlValue::Guid(header.family),
        no.clone(),
        no.clone(),
        no.clone(),
        no.clone(),
        SqlValue::Bit(true),
        no.clone(),
        SqlValue::Bit(header.begins_log_chain),
        no,
        SqlValue::Bit(header.force_offline),
        SqlValue::Bit(header.copy_only),
        SqlValue::Guid(header.first_fork),
        nullable(header.fork_point, SqlValue::Numeric),
        text(&header.recovery_model),
        SqlValue::Null,
        SqlValue::Null,
        text(if log { "Transaction Log" } else { "Database" }),
        SqlValue::Guid(header.set),
        SqlValue::BigInt(header.size),
        SqlValue::TinyInt(0),
        SqlValue::Null,
        SqlValue::Null,
        SqlValue::Null,
    ]
}

pub fn file_rows(set: &StoredBackupSet) -> SqlResultSet {
    let mut rows = SqlResultSet::of(&[
        ("LogicalName", nvarchar(128)),
        ("PhysicalName", nvarchar(260)),
        ("Type", SqlType::Char { length: 1 }),
        ("FileGroupName", nvarchar(128)),
        ("Size", SqlType::Numeric { precision: 20 }),
        ("MaxSize", SqlType::Numeric { precision: 20 }),
        ("FileId", SqlType::BigInt),
    ]);
    for (at, (logical, path, kind)) in set.files().into_iter().enumerate() {
        rows.push(vec![
            text(logical),
            text(path),
            text(kind),
            if kind == "D" { text("PRIMARY") } else { SqlValue::Null },
            SqlValue::Numeric(8_388_608),
            SqlValue::Numeric(35_184_372_080_640),
            SqlValue::BigInt(i64::try_from(at).unwrap_or(0) + 1),
        ]);
    }
    rows
}
