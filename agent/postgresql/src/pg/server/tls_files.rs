//! Checks the TLS files that a server would read at its next start. A reload that cannot use them keeps the old ones.

use std::fs::Metadata;

use baton_agent_host::{
    action::ActionContext,
    system::{
        blocking::{self, BlockingCallHandle},
        ownership,
    },
};
use baton_model::outcome::Fault;

use crate::{
    postgres::{PgError, PgSession},
    postmaster::LocalPgServer,
};

const FILES_QUERY: &str = "SELECT name, current_setting(name)
    FROM unnest(ARRAY['ssl_cert_file', 'ssl_ca_file', 'ssl_crl_file', 'ssl_key_file']) AS name
    WHERE current_setting('ssl')::bool AND current_setting(name) <> ''";

pub(super) async fn describe_unusable_tls_file(
    server: &LocalPgServer,
    session: &PgSession,
    context: &ActionContext,
) -> Result<Option<String>, Fault> {
    for row in session.rows(FILES_QUERY, &[]).await? {
        let (setting, file): (&str, &str) = (row.get(0), row.get(1));
        // Only the server can tell what its groups and access control lists allow.
        match session.execute("SELECT pg_read_binary_file($1, 0, 0)", &[&file]).await {
            Err(PgError::Statement { error, .. }) => return Ok(Some(format!("{setting}: {}", error.message()))),
            read => drop(read?),
        }
        if setting == "ssl_key_file" && is_key_refused(server, file, context).await {
            return Ok(Some(format!(
                "the private key {file} must belong to {} with mode 0600, or to root with mode 0640",
                server.owner
            )));
        }
    }
    Ok(None)
}

/// A key that the agent cannot examine is not known to be refused.
async fn is_key_refused(server: &LocalPgServer, file: &str, context: &ActionContext) -> bool {
    let (key, data) = (server.data.join(file), server.data.clone());
    let check = move |call: &BlockingCallHandle| {
        call.enter(&key)?;
        std::io::Result::Ok(!is_private_enough(&key.metadata()?, ownership::of(&data.metadata()?).0))
    };
    matches!(blocking::run_blocking_call(context.lookup_timeout(), check).await, Ok(Ok(true)))
}

fn is_private_enough(key: &Metadata, server_uid: u32) -> bool {
    match ownership::of(key).0 {
        0 => ownership::mode(key) & 0o037 == 0,
        uid => uid == server_uid && ownership::mode(key) & 0o077 == 0,
    }
}
