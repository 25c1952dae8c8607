//! Puts one question to hosts that should be alike, and shows how the standbys differ from the primary.
//!
//! The answers are only in this leader's memory and not in the log, like the health of components.
//! A new leader asks again at once. A host that does not answer keeps its last answer.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use baton_log::Log;
use baton_model::{
    group::{Group, Likeness, Only},
    ids::{GroupName, HostName, MemberName, SampleName},
    likeness::{Differences, Traits, traits},
    outcome::Fault,
    time::Moment,
    view::LikenessView,
};
use baton_planner::sample::{Question, comparisons};
use baton_platform::supervisor::spawn_child;
use serde_json::Value;
use tokio::{sync::Semaphore, time::Instant};

use super::{Activation, LeaderTask, roll::Roll};
use crate::{proposer::Proposer, replica::Replica, sessions::Sessions};

/// How often the next hosts to ask are looked for.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// How long an answer may take. A question may be about a thousand files.
const PATIENCE: Duration = Duration::from_secs(60);
/// Time until a host that did not answer is asked again, even if it is asked less often otherwise.
const AGAIN: Duration = Duration::from_secs(60);
/// Questions at the same time. Nobody waits for their answers.
const ASKED_MAX: usize = 8;
/// Bytes of one answer as JSON. One answer is kept for each host.
const ANSWER_BYTES_MAX: usize = 256 << 10;

type Key = (GroupName, SampleName, HostName);

/// A cheap handle.
#[derive(Clone)]
pub struct Comparer {
    proposer: Proposer,
    sessions: Sessions,
    roll: Roll,
    memory: Arc<Mutex<Memory>>,
    asking: Arc<Semaphore>,
}

/// What is remembered in one leader term.
#[derive(Default)]
struct Memory {
    asked: BTreeMap<Key, Asked>,
}

#[derive(Default)]
struct Asked {
    next: Option<Instant>,
    busy: bool,
    answer: Option<Answer>,
}

#[derive(Clone)]
struct Answer {
    /// What the host has, or why it cannot be compared.
    found: Result<Arc<Traits>, String>,
    /// Since when the answer is the same, as far as this leader knows.
    since: Moment,
}

/// `None` if the host could not be asked.
fn read(answer: Result<Value, Fault>) -> Option<Result<Traits, String>> {
    match answer {
        Ok(data) if data.to_string().len() > ANSWER_BYTES_MAX => {
            Some(Err(format!("the answer has more than {ANSWER_BYTES_MAX} bytes: ask for less")))
        }
        Ok(data) => Some(traits(&data)),
        // This is reported elsewhere.
        Err(fault) if fault.is_silence() => None,
        Err(fault) => Some(Err(fault.to_string())),
    }
}

impl LeaderTask for Comparer {
    const NAME: &'static str = "configuration drift";
    const INTERVAL: Duration = LOOK_EVERY;
    type TermState = ();

    async fn tick(&mut self, _: Activation, _: &mut ()) -> Duration {
        for (key, question) in self.due() {
            let comparer = self.clone();
            spawn_child(async move { comparer.ask(key, &question).await });
        }
        Self::INTERVAL
    }

    fn reset(&mut self, _: Option<u64>) {
        *self.lock() = Memory::default();
        self.roll.forget();
    }
}

impl Comparer {
    pub fn new(log: Log<Replica>, proposer: Proposer, sessions: Sessions) -> Self {
        let (roll, asking) = (Roll::new(log, comparisons), Arc::new(Semaphore::new(ASKED_MAX)));
        Self { proposer, sessions, roll, memory: Arc::default(), asking }
    }

    fn lock(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().expect("nothing panics while it holds the memory")
    }

    /// The questions that are due. They count as asked from now on.
    fn due(&self) -> Vec<(Key, Question)> {
        let groups = self.roll.of(None);
        let now = Instant::now();
        let mut memory = self.lock();
        let all = groups.iter().flat_map(|(group, questions)| questions.iter().map(move |question| (group, question)));
        let all: Vec<(Key, &Question)> = all
            .map(|(group, question)| ((group.clone(), question.sample.clone(), question.host.clone()), question))
            .collect();
        let are_there: BTreeSet<&Key> = all.iter().map(|(key, _)| key).collect();
        memory.asked.retain(|key, _| are_there.contains(key));
        let mut due = Vec::new();
        for (key, question) in &all {
            let asked = memory.asked.entry(key.clone()).or_default();
            if asked.busy || asked.next.is_some_and(|next| now < next) {
                continue;
            }
            asked.busy = true;
            asked.next = Some(now + question.every.to_std());
            due.push((key.clone(), (*question).clone()));
        }
        due
    }

    async fn ask(&self, key: Key, question: &Question) {
        let answer = match (&question.asked, self.asking.acquire().await) {
            (Ok(asked), Ok(_permit)) => self.sessions.sample(&key.2, &asked.action, &asked.params, PATIENCE).await,
            (Err(fault), _) => Err(fault.clone()),
            (Ok(_), Err(_)) => return,
        };
        let (found, now) = (read(answer), self.proposer.now());
        let mut memory = self.lock();
        // The question may have been removed meanwhile.
        let Some(asked) = memory.asked.get_mut(&key) else { return };
        asked.busy = false;
        let Some(found) = found.map(|found| found.map(Arc::new)) else {
            asked.next = Some(Instant::now() + AGAIN.min(question.every.to_std()));
            return;
        };
        if asked.answer.as_ref().is_none_or(|answer| answer.found != found) {
            asked.answer = Some(Answer { found, since: now });
        }
    }

    /// How the hosts of a group differ from those of its primary.
    pub fn differences(&self, group: &Group, primary: &MemberName) -> Vec<LikenessView> {
        let mut views = Vec::new();
        for (name, likeness) in &group.alike {
            let answers: BTreeMap<HostName, Answer> = {
                let memory = self.lock();
                let answer = |host: &HostName| {
                    let asked = memory.asked.get(&(group.name.clone(), name.clone(), host.clone()))?;
                    Some((host.clone(), asked.answer.clone()?))
                };
                group.hosts_with_role(&likeness.on).into_iter().filter_map(answer).collect()
            };
            views.extend(compared(group, primary, name, likeness, &answers));
        }
        views
    }
}

/// The host with which the others are compared: the primary's first host of the role, or the role's
/// first host if all members share it.
fn model<'a>(group: &'a Group, primary: &MemberName, likeness: &Likeness) -> Option<&'a HostName> {
    group.hosts_of(primary, &likeness.on).first().or_else(|| group.hosts_with_role(&likeness.on).into_iter().next())
}

fn compared(
    group: &Group,
    primary: &MemberName,
    name: &SampleName,
    likeness: &Likeness,
    answers: &BTreeMap<HostName, Answer>,
) -> Vec<LikenessView> {
    let Some(with) = model(group, primary, likeness) else { return Vec::new() };
    let view = |host: &HostName, since: Moment| LikenessView {
        name: name.clone(),
        host: host.clone(),
        with: with.clone(),
        since,
        differences: Differences::default(),
        unknown: String::new(),
        only_told: likeness.only == Some(Only::Tell),
    };
    let unknown = |host: &HostName, answer: &Answer| {
        let why = answer.found.as_ref().err()?;
        Some(LikenessView { unknown: why.clone(), ..view(host, answer.since) })
    };
    let there = answers.get(with);
    let differs = |(host, answer): (&HostName, &Answer)| {
        if let Some(unknown) = unknown(host, answer) {
            return Some(unknown);
        }
        let there = there.filter(|_| host != with)?;
        let (Ok(here), Ok(theirs)) = (&answer.found, &there.found) else { return None };
        let differences = Differences::between(here, theirs, &likeness.ignore);
        let since = answer.since.max(there.since);
        (!differences.is_empty()).then(|| LikenessView { differences, ..view(host, since) })
    };
    answers.iter().filter_map(differs).collect()
}

#[cfg(test)]
mod tests {
    use baton_model::parse::parse_group;
    use serde_json::json;

    use super::*;
    use crate::definitions::tests::UNFENCED;

    fn answer(found: Value, since: u64) -> Answer {
        let found = read(Ok(found)).expect("it was asked");
        Answer { found: found.map(Arc::new), since: Moment(since) }
    }

    #[test]
    fn the_others_are_held_against_the_primarys_host_whoever_that_is_now() {
        let alike = "alike: { logins: { on: database, ignore: [\"NT *\"], only: tell, \
                     action: { sql.query: { connection: \"${host.name}\", sql: select 1 } } } }\n";
        let connection = |name: &str| format!("{name}: {{ host: h, database: d, user: u }}");
        let file = format!("{UNFENCED}connections: {{ {}, {} }}\n{alike}", connection("db1"), connection("db2"));
        let group = parse_group("shop.yaml", &file).unwrap_or_else(|faults| panic!("{faults:#?}"));
        let (name, likeness) = group.alike.first_key_value().expect("one");
        let rows = |names: &[&str]| {
            let rows: Vec<Value> = names.iter().map(|name| json!({ "name": name })).collect();
            json!({ "rows": rows, "left_out": 0 })
        };
        let hosts: [HostName; 2] = ["db1", "db2"].map(|host| host.parse().expect("a name"));
        let answers: BTreeMap<HostName, Answer> =
            hosts.into_iter().zip([answer(rows(&["app", "NT x"]), 5), answer(rows(&["app", "old"]), 7)]).collect();
        let told = |primary: &str, answers: &BTreeMap<HostName, Answer>| {
            let found = compared(&group, &primary.parse().expect("a name"), name, likeness, answers);
            let [view] = &found[..] else { panic!("{found:#?}") };
            assert!(view.only_told);
            (view.host.to_string(), view.with.to_string(), view.since, view.differences.clone(), view.unknown.clone())
        };
        let differences = |missing: &[&str], more: &[&str]| Differences {
            missing: missing.iter().map(|name| (*name).to_owned()).collect(),
            more: more.iter().map(|name| (*name).to_owned()).collect(),
            ..Differences::default()
        };
        let of = |host: &str, with: &str, found| (host.to_owned(), with.to_owned(), Moment(7), found, String::new());
        assert_eq!(told("a", &answers), of("db2", "db1", differences(&[], &["old"])));
        assert_eq!(told("b", &answers), of("db1", "db2", differences(&["old"], &[])));

        let mut broken = answers;
        broken.insert("db1".parse().expect("a name"), answer(json!({ "rows": [{ "login": "x" }], "left_out": 0 }), 9));
        let (host, _, since, _, unknown) = told("a", &broken);
        assert!(host == "db1" && since == Moment(9) && unknown.contains("no column"), "{unknown}");
    }

    #[test]
    fn a_host_that_is_away_has_no_new_answer_and_one_that_refuses_has() {
        let refused = |code: &str| read(Err(Fault::new(code, "no", "")));
        assert_eq!((refused("BTN-0140"), refused("BTN-0141")), (None, None));
        assert!(matches!(refused("BTN-0404"), Some(Err(why)) if why.contains("BTN-0404")));
        let long = read(Ok(json!({ "files": { "/a": "x".repeat(ANSWER_BYTES_MAX) } })));
        assert!(matches!(long, Some(Err(why)) if why.contains("ask for less")));
    }
}
