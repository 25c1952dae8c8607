//! What has been tested of a failover to each site, and what has not. `baton report --evidence` and the console show it.

use std::collections::BTreeSet;

use baton_model::{
    group::RecoveryObjective,
    ids::{GroupName, MemberName},
    outage::round_downtime,
    readiness::RunbookReadiness,
    time::{
        Moment, TimeSpan,
        display::{format_duration, format_minute},
    },
};
use jiff::tz::TimeZone;
use serde::Serialize;

use super::{
    GroupView, LastDrillView, MemberView, RehearsalView, RunbookReadinessView, StatusGlyph,
    TextColor::{Bad, Dim, Good, Plain, Warn},
    TextLine,
};

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct SiteEvidence {
    /// Absent for the members without a site.
    pub site: Option<String>,
    pub groups: Vec<GroupEvidence>,
}

/// The tests of a group's members at one site.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct GroupEvidence {
    pub group: GroupName,
    pub members: Vec<MemberName>,
    pub objective: Option<RecoveryObjective>,
    pub can_rehearse: bool,
    pub rehearsals: Vec<RehearsalView>,
    pub drill: Option<LastDrillView>,
    /// The result of the periodic dry run of the group's failover.
    pub failover_readiness: Option<RunbookReadinessView>,
    pub not_tested: Vec<String>,
    pub now: Moment,
}

impl SiteEvidence {
    /// Lists each group under every site at which it has a standby, or has been tested.
    pub fn list(groups: &[GroupView]) -> Vec<Self> {
        let sites = BTreeSet::from_iter(groups.iter().flat_map(listed_members).map(|member| member.site.as_deref()));
        let of_site = |site: Option<&str>| Self {
            site: site.map(str::to_owned),
            groups: groups.iter().filter_map(|group| GroupEvidence::of(group, site)).collect(),
        };
        sites.into_iter().map(of_site).collect()
    }

    pub fn title(&self) -> String {
        self.site.as_ref().map_or_else(|| "Members without a site".to_owned(), |site| format!("Site {site}"))
    }
}

/// The standbys, and the primary if a test on it is recorded. A drill that fails often leaves the role at its target.
fn listed_members(group: &GroupView) -> impl Iterator<Item = &MemberView> {
    group.members.iter().filter(|member| {
        !member.primary
            || group.tests.rehearsals.iter().any(|rehearsal| rehearsal.member == member.name)
            || group.tests.drills.iter().any(|drill| drill.moved_to.as_ref() == Some(&member.name))
    })
}

impl GroupEvidence {
    fn of(group: &GroupView, site: Option<&str>) -> Option<Self> {
        let is_here = |member: &&MemberView| member.site.as_deref() == site;
        let members = Vec::from_iter(listed_members(group).filter(is_here).map(|member| member.name.clone()));
        let tests = &group.tests;
        let rehearsals = tests.rehearsals.iter().filter(|rehearsal| members.contains(&rehearsal.member));
        let drill = tests.drills.iter().rfind(|drill| drill.moved_to.as_ref().is_none_or(|to| members.contains(to)));
        let mut evidence = Self {
            group: group.name.clone(),
            objective: group.objective.clone(),
            can_rehearse: !tests.rehearsal_runbooks.is_empty(),
            rehearsals: rehearsals.cloned().collect(),
            drill: drill.cloned(),
            failover_readiness: group.failover_runbook().and_then(|runbook| runbook.ready.clone()),
            not_tested: Vec::new(),
            now: group.now,
            members,
        };
        evidence.not_tested = evidence.list_untested();
        (!evidence.members.is_empty()).then_some(evidence)
    }

    fn list_untested(&self) -> Vec<String> {
        let drilled = self.drill.as_ref().filter(|drill| drill.succeeded).and_then(|drill| drill.moved_to.as_ref());
        let passed = || self.rehearsals.iter().filter(|rehearsal| rehearsal.failure.is_none());
        let is_promoted = |member: &&MemberName| {
            drilled == Some(member) || passed().any(|own| own.member == **member && !own.result.is_restore)
        };
        let unpromoted = self.members.iter().filter(|member| !is_promoted(member));
        let mut untested = Vec::from_iter(unpromoted.map(|member| format!("a promotion of {member}")));
        if !passed().any(|rehearsal| rehearsal.result.is_restore) {
            untested.push("a restore from backup".to_owned());
        }
        let unchecked = BTreeSet::from_iter(passed().flat_map(|rehearsal| rehearsal.result.list_unchecked()));
        untested.extend(unchecked.into_iter().map(|kind| format!("the integrity of {kind}")));
        untested.push(match drilled {
            Some(_) => "any client or application that the drill's runbook does not move".to_owned(),
            None => {
                "client routing, the applications' own move, and the standby's archive and restore commands".to_owned()
            }
        });
        if drilled.and(self.drill.as_ref()).is_none_or(|drill| drill.outage.is_none()) {
            untested.push("the RTO".to_owned());
        }
        untested.push("detecting and fencing a failed primary".to_owned());
        untested
    }

    /// The lines under each heading.
    pub fn sections(&self, zone: &TimeZone) -> [(&'static str, Vec<TextLine>); 4] {
        let objective = self.objective.as_ref();
        let rpo = objective.and_then(|objective| objective.lose_at_most);
        let mut rehearsals = Vec::from_iter(self.rehearsals.iter().flat_map(|rehearsal| rehearsal.lines(rpo, zone)));
        if rehearsals.is_empty() {
            let text = if self.can_rehearse { "none recorded" } else { "none: the group cannot start a copy" };
            rehearsals.push(TextLine::new(Dim, text));
        }
        let drill = self.drill.as_ref().map(|drill| self.describe_drill(drill, zone));
        [
            ("Last rehearsal", rehearsals),
            ("Last drill", drill.unwrap_or_else(|| vec![TextLine::new(Dim, "none recorded")])),
            ("Dry run of the failover", vec![self.describe_readiness()]),
            ("Not tested", vec![TextLine::new(Plain, self.not_tested.join("; "))]),
        ]
    }

    fn describe_drill(&self, drill: &LastDrillView, zone: &TimeZone) -> Vec<TextLine> {
        let (run, at) = (&drill.run, format_minute(drill.at, zone));
        let Some(to) = drill.moved_to.as_ref().filter(|_| drill.succeeded) else {
            return vec![judge(Some(false), format!("{run} did not succeed, at {at}"))];
        };
        let rto = self.objective.as_ref().and_then(|objective| objective.back_within);
        let downtime = match drill.outage {
            None => TextLine::new(Warn, "the downtime was not measured"),
            Some(outage) => {
                let text =
                    format!("at most {} of downtime", format_duration(round_downtime(outage.max_duration(self.now))));
                compare(text, "RTO", rto, |rto| outage.meets_objective(rto, self.now))
            }
        };
        vec![judge(Some(true), format!("{run} moved the role to {to}, at {at}")), downtime]
    }

    fn describe_readiness(&self) -> TextLine {
        match self.failover_readiness.as_ref().map(|view| &view.readiness) {
            Some(RunbookReadiness::Ready) => judge(Some(true), "passes".to_owned()),
            Some(RunbookReadiness::NotReady { because }) => judge(Some(false), format!("fails: {}", because.message)),
            Some(RunbookReadiness::NotTried { because }) => TextLine::new(Dim, format!("not tried: {because}")),
            None => TextLine::new(Dim, "none recorded"),
        }
    }
}

impl RehearsalView {
    /// The result, the figures and each check.
    pub fn lines(&self, rpo: Option<TimeSpan>, zone: &TimeZone) -> Vec<TextLine> {
        let Self { run, member, result, .. } = self;
        let at = format_minute(self.at, zone);
        let mut lines = vec![match &self.failure {
            None => judge(Some(true), format!("{run} passed on {member}, at {at}")),
            Some(failure) => judge(Some(false), format!("{run} failed on {member}, at {at}: {failure}")),
        }];
        lines.extend(result.describe_phases().into_iter().map(|phase| TextLine::new(Plain, phase)));
        if result.recovery_time.is_some() {
            lines
                .push(compare(result.describe_data_age(), "RPO", rpo, |rpo| (result.data_age? <= rpo).then_some(true)));
        }
        lines.extend(result.checks.iter().map(|check| match &check.failure {
            None => judge(Some(true), format!("{} ({})", check.name, format_duration(check.time))),
            Some(failure) => judge(Some(false), format!("{}: {failure}", check.name)),
        }));
        lines
    }
}

fn judge(is_good: Option<bool>, text: String) -> TextLine {
    match is_good {
        Some(true) => TextLine::marked(StatusGlyph::Done, Good, text),
        Some(false) => TextLine::marked(StatusGlyph::Failed, Bad, text),
        None => TextLine::marked(StatusGlyph::Unknown, Warn, text),
    }
}

/// Adds to a measurement whether it meets the objective called `name`, if the group has one.
fn compare(text: String, name: &str, limit: Option<TimeSpan>, meets: impl Fn(TimeSpan) -> Option<bool>) -> TextLine {
    let Some(limit) = limit else { return TextLine::new(Plain, text) };
    let verdict = match meets(limit) {
        Some(true) => "meets",
        Some(false) => "misses",
        None => "may miss",
    };
    judge(meets(limit), format!("{text}, which {verdict} the {name} of {limit}"))
}
