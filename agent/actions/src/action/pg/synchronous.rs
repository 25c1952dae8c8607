//! `pg.synchronous`: makes commits wait for standbys, so that one of them can take over even if the old primary never
//! answers again. The result is a proof ([`Proof`](super::Proof)). So the action ends only when each commit waits for
//! all named standbys, and they have everything from before.

use async_trait::async_trait;
use baton_model::{
    action::pg::Synchronous,
    outcome::{Fault, Observation},
};
use serde_json::{Value, json};

use super::{
    LOOK_EVERY, refused, session,
    state::{Fed, fed, flushed},
};
use crate::{
    action::{Context, Effect, Failure, Pauses, Perform},
    host::{
        postgres::Session,
        postmaster::{Look, Mode, Server},
    },
};

const SETTING: &str = "synchronous_standby_names";
const RENAME_STANDBY: &str = "\"baton run GROUP rejoin -i member=MEMBER -i at_worst=follow\" sets a standby's \
    application_name to its host name, and does not change its data.";

/// The value of `synchronous_standby_names`. A number alone means `FIRST` in every version. Repeated names are removed,
/// because commits would wait for ever for a second standby of the same name. The server ignores case in names.
fn wanted(names: &[String]) -> String {
    let is_first =
        |(number, name): &(usize, &String)| !names[..*number].iter().any(|one| one.eq_ignore_ascii_case(name));
    let once = names.iter().enumerate().filter(is_first);
    let quoted: Vec<String> = once.map(|(_, name)| format!("\"{}\"", name.replace('"', "\"\""))).collect();
    if quoted.is_empty() { String::new() } else { format!("{} ({})", quoted.len(), quoted.join(", ")) }
}

/// Whether two servers follow under this name, as after copying a standby's whole machine. A commit then waits for only
/// one of them, and it is unknown which.
fn is_shared(name: &str, fed: &[Fed]) -> bool {
    let mut addresses = fed.iter().filter(|one| one.name == name && one.state == "streaming").map(|one| &one.address);
    let first = addresses.next();
    addresses.any(|address| Some(address) != first)
}

/// The named standbys for which commits do not wait yet.
fn missing(names: &[String], fed: &[Fed]) -> Vec<String> {
    let waits = |name: &str| fed.iter().any(|one| one.name == name && one.sync == "sync" && one.state == "streaming");
    names.iter().filter(|name| !waits(name) || is_shared(name, fed)).cloned().collect()
}

async fn primary(wish: &Synchronous, context: &Context) -> Result<(Server, Look, Session), Fault> {
    let server = Server::find(&wish.server, context.patience()).await?;
    let look = server.look(context.patience()).await?;
    if !look.takes_writes() {
        let message = format!("{} is no primary that runs: {}", server.name, look.told());
        return Err(Fault::new("BTN-0837", message, "Name the group's primary."));
    }
    let session = session(&server, &look, context).await?;
    Ok((server, look, session))
}

async fn setting(session: &Session) -> Result<String, Fault> {
    let row = session.row("SELECT current_setting('synchronous_standby_names')", &[]).await;
    row.map(|row| row.get(0)).map_err(|error| refused(&error))
}

/// Why no commit would wait for any standby; `None` if commits do wait.
fn exempt(synchronous_commit: &str) -> Option<String> {
    let waits_for_nobody = matches!(synchronous_commit, "off" | "local");
    waits_for_nobody.then(|| format!("synchronous_commit is {synchronous_commit}: no commit waits for a standby"))
}

/// Roles and databases with their own `synchronous_commit`, for which commits do not wait.
const EXEMPT: &str =
    "SELECT coalesce(rolname::text, 'every role') || ' in ' || coalesce(datname::text, 'every database')
    FROM pg_db_role_setting LEFT JOIN pg_roles r ON r.oid = setrole LEFT JOIN pg_database d ON d.oid = setdatabase
    WHERE EXISTS (SELECT FROM unnest(setconfig) AS one WHERE one ~* '^synchronous_commit=(off|local|false|no|0)$')";

/// Waits until each commit waits for all of these standbys and they have everything from before.
async fn prove(names: &[String], session: &Session, context: &Context) -> Result<(), Fault> {
    // The setting applies once the checkpointer has read it, and it has done so before it begins a checkpoint.
    session.batch("CHECKPOINT").await.map_err(|error| refused(&error))?;
    let end = flushed(session).await?;
    let mut pauses = Pauses::up_to(LOOK_EVERY);
    loop {
        let now = fed(session).await?;
        let lacks = |name: &&String| !now.iter().any(|one| one.name == **name && one.flushed >= end);
        let behind: Vec<String> = names.iter().filter(lacks).cloned().collect();
        let missing = missing(names, &now);
        if behind.is_empty() && missing.is_empty() {
            return Ok(());
        }
        if !pauses.pause(context).await {
            if let Some(name) = names.iter().find(|name| is_shared(name, &now)) {
                let message = format!("two servers follow as {name}, and a commit waits for one of them alone");
                let remedy = format!("Abort this run, and give each standby its own name: {RENAME_STANDBY}");
                return Err(Fault::new("BTN-0841", message, remedy));
            }
            let message = format!("commits wait for {}, and do not reach {behind:?} {missing:?}", names.join(", "));
            let remedy = "Start these standbys and retry the step; or abort this run and turn synchronous replication \
                off: \"baton run GROUP synchronous -i on=false\".";
            return Err(Fault::new("BTN-0841", message, remedy));
        }
    }
}

/// The proof holds for the commits of this host alone. Once the role has moved, `host` shows that. Call this after the
/// setting is in effect: only samples taken after `taken_ms` can contradict the proof.
fn registered(server: &Server, look: &Look, names: &[String], context: &Context) -> Value {
    let host = context.task().map(|task| &task.host);
    let timeline = server.timeline(&look.control);
    json!({
        "host": host, "system": look.control.system.to_string(), "timeline": timeline, "standbys": names,
        "taken_ms": jiff::Timestamp::now().as_millisecond(),
    })
}

#[async_trait]
impl Perform for Synchronous {
    async fn observe(&self, context: &Context) -> Result<Observation, Fault> {
        // The dry run of a switchover asks the new primary while it is still a standby.
        if context.task().is_none() {
            let server = Server::find(&self.server, context.patience()).await?;
            if server.look(context.patience()).await?.mode() == Mode::Follows {
                let change = format!("set {SETTING} to {:?} once {} is primary", wanted(&self.standbys), server.name);
                return Ok(Observation::Differs { change });
            }
        }
        let (server, _, session) = primary(self, context).await?;
        let (now, wanted) = (setting(&session).await?, wanted(&self.standbys));
        let missing = missing(&self.standbys, &fed(&session).await?);
        let row = session.row("SELECT current_setting('synchronous_commit')", &[]).await;
        let exempt = exempt(row.map_err(|error| refused(&error))?.get(0)).filter(|_| !self.standbys.is_empty());
        let told = if now.is_empty() { "nobody".to_owned() } else { now.clone() };
        Ok(match (exempt, now == wanted && missing.is_empty()) {
            (Some(why), _) => Observation::Differs { change: format!("{}: {why}", server.name) },
            (None, true) => Observation::InPlace { note: format!("commits on {} wait for {told}", server.name) },
            (None, false) => Observation::Differs {
                change: format!(
                    "commits on {} wait for {told}; from now on: {}",
                    server.name,
                    self.standbys.join(", ")
                ),
            },
        })
    }

    async fn act(&self, context: &Context) -> Result<Effect, Failure> {
        let (server, look, session) = primary(self, context).await?;
        if !self.standbys.is_empty() {
            let row = session.row("SELECT current_setting('synchronous_commit')", &[]).await;
            if let Some(why) = exempt(row.map_err(|error| refused(&error))?.get(0)) {
                let message = format!("{} would lose commits all the same: {why}", server.name);
                let remedy = "Set it to on in the server's configuration and reload that, then retry the step.";
                return Err(Fault::new("BTN-0841", message, remedy).into());
            }
            for row in session.rows(EXEMPT, &[]).await.map_err(|error| refused(&error))? {
                context.output().line(format!("commits of {} wait for nobody", row.get::<_, String>(0)));
            }
        }
        // Checked first, because commits hang if they wait for a standby that is not there.
        let known = fed(&session).await?;
        let absent: Vec<&str> = self
            .standbys
            .iter()
            .map(String::as_str)
            .filter(|name| !known.iter().any(|one| one.name == *name && one.state == "streaming"))
            .collect();
        if !absent.is_empty() {
            let told = |one: &Fed| format!("{} at {} ({})", one.name, one.address, one.state);
            let known: Vec<String> = known.iter().map(told).collect();
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            let message = format!("{} streams nothing to {}; its standbys: {known}", server.name, absent.join(", "));
            let remedy = format!(
                "Commits would hang. Start a stopped standby and retry the step. If one is listed under another name, \
                 abort this run and rename it: {RENAME_STANDBY}"
            );
            return Err(Fault::new("BTN-0841", message, remedy).into());
        }
        server.set(&look, &[(SETTING, &wanted(&self.standbys))])?;
        prove(&self.standbys, &session, context).await?;
        let whom = if self.standbys.is_empty() { "nobody".to_owned() } else { self.standbys.join(", ") };
        let summary = format!("each commit on {} waits for {whom}", server.name);
        Ok(Effect { summary, data: registered(&server, &look, &self.standbys, context), changed: Some(true) })
    }

    async fn found(&self, context: &Context) -> Result<Value, Fault> {
        let (server, look, session) = primary(self, context).await?;
        // The setting may be only a moment old, if an agent died right after making it.
        prove(&self.standbys, &session, context).await?;
        Ok(registered(&server, &look, &self.standbys, context))
    }

    fn repeatable(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_on_which_no_commit_waits_gives_no_proof() {
        let waits = |value: &str| exempt(value).is_none();
        assert!(["on", "remote_apply", "remote_write"].into_iter().all(waits));
        assert!(!["off", "local"].into_iter().any(waits));
    }

    fn one(name: &str, sync: &str, state: &str) -> Fed {
        Fed {
            name: name.to_owned(),
            address: "10.0.0.2".to_owned(),
            state: state.to_owned(),
            sync: sync.to_owned(),
            flushed: Default::default(),
        }
    }

    /// The name used to count as a proof for both servers, and the one that lacked commits could take over.
    #[test]
    fn a_name_that_two_servers_follow_by_proves_nothing() {
        let names = ["pg2".to_owned()];
        let first = one("pg2", "sync", "streaming");
        let again = Fed { sync: "potential".to_owned(), ..first.clone() };
        assert_eq!(missing(&names, &[first.clone(), again.clone()]), [""; 0], "it has just come back");
        let other = Fed { address: "10.0.0.3".to_owned(), ..again };
        assert_eq!(missing(&names, &[first, other]), names);
    }

    #[test]
    fn commits_wait_for_all_that_are_named_and_for_nobody_else() {
        let names = ["pg2".to_owned(), "pg-3".to_owned()];
        assert_eq!(wanted(&names), r#"2 ("pg2", "pg-3")"#);
        assert_eq!(wanted(&[]), "");
        let twice = ["pg2", "pg-3", "PG2", "pg2"].map(str::to_owned);
        assert_eq!(wanted(&twice), wanted(&names), "there is no second pg2 to wait for");
        let fed =
            [one("pg2", "sync", "streaming"), one("pg-3", "async", "streaming"), one("other", "sync", "streaming")];
        assert_eq!(missing(&names, &fed), vec!["pg-3".to_owned()]);
        assert_eq!(missing(&names, &[one("pg2", "sync", "catchup")]), names.to_vec());
    }
}
