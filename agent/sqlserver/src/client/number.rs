//! Classifies SQL Server error numbers. The number is the only reliable part of an error, because the messages are
//! localized.
//!
//! The categories are defined by Baton. If an error's number is not listed here, the caller must stop instead of
//! continuing.
//!
//! # Sources
//!
//! This section covers every SQL Server error number in the agent. Few of them appear in code that runs against real
//! servers. The rest were compared with Microsoft's copy of `sys.messages`.
//!
//! | Source | Numbers |
//! | --- | --- |
//! | microsoft/mssql-server-ha, `mssqlcommon/lib.go` and `ag-helper/main.go` | 41104, 41142, 41190, 47116, 47119 |
//! | microsoft/sqlmanagementobjects (SMO), `DatabaseBase.cs` | 262, 300, 916, 4060, 18456 |
//! | SMO, `SfcExecutionEngine.cs`, `EnumeratorUnitTest.cs` and `SqlObjectBase.cs` | 229, 297, 911 |
//! | SMO, `BackupRestoreBase.cs`, `BackupDatabaseTask.cs` and `ServerConnection.cs` | 3014, 5133, 3902, 3903 |
//! | dataplat/dbatools, `bin/maintenancesolution/CommandExecute.sql` | 1205, 1222 |
//! | ktaranov/sqlserver-kit, `Errors/README.md` | 207, 596, 1480, 2812, 3906, 7391, 15002, 18401, 18452 |
//! | The error handling of several other public projects | 3948, 22022 |
//! | No second source was found | 371, 3752 |
//! | MicrosoftDocs/sql-docs, `docs/relational-databases/errors-events` | all others |

/// A category of SQL Server errors that tells the caller how to react.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SqlServerErrorClass {
    /// The cause is transient: retry after a delay.
    Retry,
    /// The statement ran on the wrong instance, or the instance is in the wrong state. Read the availability group's
    /// state again.
    WrongInstanceOrState,
    /// The error cannot be handled automatically, so an operator must decide what to do.
    Operator,
    /// A permission or a setting is missing, so a retry does not help.
    Permission,
    /// Another session is blocking the statement.
    Kill,
    /// Informational; not a failure.
    Information,
    /// The session ended, and its statement may or may not have taken effect.
    Ended,
    Unlisted,
}

/// Classifies a SQL Server error number.
pub fn class(number: u32) -> SqlServerErrorClass {
    match number {
        // Transient errors while accessing a database.
        921 | 922 | 952 | 982 | 983 | 1205 | 1222 | 3948 | 17187 | 17142 | 18401 => SqlServerErrorClass::Retry,
        927 | 954 | 976 | 978 | 979 | 3906 => SqlServerErrorClass::WrongInstanceOrState,
        942 | 945 | 988 => SqlServerErrorClass::Operator,
        911 | 916 | 4060 | 15151 | 18452 | 18456 | 18470 | 18486 | 18487 | 18488 => SqlServerErrorClass::Permission,
        924 => SqlServerErrorClass::Kill,
        // 233, 10053 and 10054 mean a lost connection only as Windows error codes, which a server never sends.
        596 | 6005 => SqlServerErrorClass::Ended,
        // Missing permissions.
        229 | 230 | 262 | 297 | 300 | 371 | 5011 | 6102 | 14260 | 15247 | 21089 => SqlServerErrorClass::Permission,
        // Errors about availability groups.
        35220
        | 35250
        | 35256
        | 41104
        | 41113
        | 41121
        | 41123
        | 41131
        | 41138
        | 41149
        | 41151
        | 41163..=41166
        | 41181
        | 41183
        | 41184
        | 41190
        | 47106
        | 35239 => SqlServerErrorClass::Retry,
        35240 | 35242 | 35244 | 35251 | 35252 | 35279 | 41100 | 41106 | 41140 | 41158 | 47109 | 47122 | 19504 => {
            SqlServerErrorClass::WrongInstanceOrState
        }
        1408 | 1412 | 1478 | 35253 | 41125 | 41134 | 41142..=41144 | 41146 | 41150 | 41160..=41162 => {
            SqlServerErrorClass::Operator
        }
        35208 | 35210..=35213 | 35221 | 35248 | 41105 | 41148 | 41167 | 41191 | 47100..=47104 | 47115 => {
            SqlServerErrorClass::Permission
        }
        35201 | 35206 | 35262 | 35264 | 35265 | 35278 | 35285 | 35299 | 1480 | 41074 | 41075 | 41122 | 41133
        | 41145 | 41185 | 47116 | 47119 => SqlServerErrorClass::Information,
        // Errors about backups, restores, sessions and log shipping.
        3202 | 3203 | 3201 | 4319 | 5059 | 22022 => SqlServerErrorClass::Retry,
        3036 | 3059 | 3104 | 3117 | 3118 | 3180 | 3752 | 4305 | 5052 | 5063 | 32007 | 32009 | 32010 | 32023 | 32025 => {
            SqlServerErrorClass::WrongInstanceOrState
        }
        3159 | 3206 | 3241 | 4312 => SqlServerErrorClass::Operator,
        3021 | 3102 | 3141 | 3154 | 3169 | 3170 | 4208 | 4214 | 6104 | 6107 | 6115 | 14262 => {
            SqlServerErrorClass::Permission
        }
        3101 | 5061 | 5064 => SqlServerErrorClass::Kill,
        3014 | 3153 | 3211 | 3621 | 4326 | 5060 | 6101 | 6106 | 6109 | 6120 | 32014 | 14420 | 14421 => {
            SqlServerErrorClass::Information
        }
        _ => SqlServerErrorClass::Unlisted,
    }
}

/// Whether the error means that the login lacks a permission. Returns false if the statement is forbidden by a server
/// setting instead.
pub fn is_permission_error(number: u32) -> bool {
    matches!(number, 229 | 230 | 262 | 297 | 300 | 371 | 916 | 5011 | 6102 | 14260 | 15151 | 15247 | 21089)
}

/// Whether the login itself was refused.
pub fn is_login_error(number: u32) -> bool {
    matches!(number, 18452 | 18456 | 18470 | 18486..=18488)
}

/// Whether a database cannot be reached in its present state.
pub fn is_database_unavailable(number: u32) -> bool {
    matches!(number, 911 | 921 | 922 | 924 | 927 | 942 | 945 | 952 | 954 | 976 | 978 | 979 | 982 | 983 | 988 | 4060)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_numbers_map_to_expected_classes() {
        let table: &[(SqlServerErrorClass, &[u32])] = &[
            (SqlServerErrorClass::Retry, &[921, 983, 1205, 1222, 35250, 41104, 41113, 41131, 41149, 41190]),
            (SqlServerErrorClass::WrongInstanceOrState, &[927, 976, 35240, 41140, 47122]),
            (SqlServerErrorClass::Operator, &[988, 41125, 41134, 41142, 41146, 41160, 41161, 41162]),
            (SqlServerErrorClass::Permission, &[911, 18456, 15151, 300, 297, 229, 6102, 14260, 35208, 41105, 47104]),
            (SqlServerErrorClass::Kill, &[924, 3101, 5061, 5064]),
            (SqlServerErrorClass::Information, &[41122, 41185, 3153, 6106, 4326, 32014]),
            (SqlServerErrorClass::Ended, &[596]),
            (SqlServerErrorClass::Unlisted, &[50000, 3013, 5069, 102, 207]),
        ];
        for (expected, numbers) in table {
            for number in *numbers {
                assert_eq!(class(*number), *expected, "{number}");
            }
        }
    }

    /// From a server, 233 means that a column cannot be null, and the others are conversion errors.
    #[test]
    fn windows_socket_error_codes_do_not_end_the_session() {
        assert_eq!([233, 10053, 10054].map(class), [SqlServerErrorClass::Unlisted; 3]);
    }

    #[test]
    fn errors_for_already_completed_work_are_classified_as_informational() {
        for number in [41122, 3153, 6106, 4326] {
            assert_eq!(class(number), SqlServerErrorClass::Information, "{number}");
        }
    }
}
