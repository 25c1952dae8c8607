//! A group's synchronous standby set, and the evidence that a promotion loses no acknowledged commit.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    data_loss::{GroupSamples, HostSamples},
    database::CommitEvidence,
    group::{FencingMode, SynchronousSettings, SynchronousSite},
    ids::{HostName, MemberName, SiteName},
    replication::{CommitQuorum, ReplicaState, ReplicationPosition},
    time::{Moment, TimeSpan},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_with::skip_serializing_none;

use crate::level::{FeatureLevel, GatedClusterFeature};

/// The settings of a group's `replication` section that the engine needs.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicationRule {
    /// The database host of each member.
    pub hosts: BTreeMap<MemberName, HostName>,
    pub synchronous: SynchronousSettings,
    /// Whether [`ReplicationState::kept_count`] replaces `synchronous.count`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_count: bool,
    /// The site of each of `hosts`. Empty unless `synchronous.site` needs it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sites: BTreeMap<HostName, SiteName>,
    pub fencing: FencingMode,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failsafe_mode: bool,
    /// How long the agent on one of `hosts` may be silent before the host counts as unreachable.
    pub unreachable_after: Option<TimeSpan>,
}

impl ReplicationRule {
    /// Returns a subscription whose rows the synchronous standbys may lack, from the member's last sample as primary.
    pub fn asynchronous_subscription(&self, member: &MemberName, samples: &GroupSamples) -> Option<String> {
        let host = self.hosts.get(member)?;
        let mut as_primary = samples.values().filter_map(|hosts| hosts.get(host).and_then(HostSamples::primary));
        as_primary.find_map(|sample| CommitEvidence::of(&sample.data).asynchronous_subscription)
    }

    /// Whether a standby is at the site that the synchronous standbys of `primary` should be at.
    pub fn is_at_wanted_site(&self, primary: &MemberName, standby: &HostName) -> bool {
        let is_same = self.hosts.get(primary).and_then(|host| self.sites.get(host)) == self.sites.get(standby);
        match self.synchronous.site {
            SynchronousSite::Any => true,
            SynchronousSite::Same => is_same,
            SynchronousSite::Other => !is_same,
        }
    }
}

/// The replicated state of a group with a `replication` section.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicationState {
    pub set: SynchronousSet,
    /// When `set` took effect. An earlier sample cannot contradict it.
    pub since: Moment,
    /// Whether an operator has turned synchronous replication off. Repairs do not turn it on again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_disabled: bool,
    /// The most standbys that a primary was seen to wait for, if the group file does not give the number.
    pub kept_count: Option<u8>,
    /// The standbys that the primary did not wait for when `kept_count` was first seen. They confirm commits only if
    /// too few others can.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub reserves: BTreeSet<HostName>,
    /// Whether the primary was restarted on an old copy of its data. Only a role transfer or a rejoin clears this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_primary_outdated: bool,
    /// The timeline that the outdated primary has started, if any. Since feature level 10.
    pub restored_timeline: Option<u64>,
    /// Members that may have commits that the primary lacks, because it was promoted without a proof.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub possibly_diverged: BTreeSet<MemberName>,
    /// The hosts of possibly diverged members that were removed. A member that is added on one is flagged again. Since
    /// feature level 9.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub removed_diverged_hosts: BTreeSet<HostName>,
    /// The highest timeline that a promotion may have started, whether or not it was reported.
    pub last_timeline: Option<u64>,
    /// The timeline that a run has ordered the current primary to start. Since feature level 10.
    pub promoted_timeline: Option<u64>,
    /// No commit that follows one of these positions on its timeline was acknowledged. Oldest first. A group without a
    /// `replication` section has them too. Since feature level 10.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub discard_permits: Vec<ReplicationPosition>,
    /// The hosts that cannot follow the primary without discarding WAL that no permit covers. Since feature level 10.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub refused_discards: BTreeSet<HostName>,
    /// The durable log of each synchronous standby, when it was last sampled. Since feature level 10.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub trusted_logs: BTreeMap<HostName, TrustedLog>,
    /// The lease holders that may extend their own lease in failsafe mode.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failsafe: BTreeMap<HostName, super::FailsafeStandbys>,
}

/// A standby's log, in an incarnation that the synchronous standby set trusted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TrustedLog {
    pub incarnation: String,
    pub identity: String,
    pub end: ReplicationPosition,
}

impl ReplicationState {
    /// Returns the set that the primary should have, given the servers' current states. `is_usable` is false for a
    /// member that is detached or lost. Returns `None` unless the primary is running.
    pub fn desired_set(
        &self,
        rule: &ReplicationRule,
        primary: &MemberName,
        is_usable: impl Fn(&MemberName) -> bool,
        replicas: &BTreeMap<HostName, ReplicaState>,
        level: FeatureLevel,
    ) -> Option<SynchronousSet> {
        let downstreams = &replicas.get(rule.hosts.get(primary)?).filter(|state| state.is_primary)?.downstreams;
        let candidates = rule.hosts.iter().filter(|(member, host)| {
            is_usable(member) && rule.synchronous.is_candidate(member) && downstreams.contains(host.as_str())
        });
        // A standby that is merely connected may have diverged, and could then confirm commits that it does not have.
        let streaming = candidates.filter_map(|(_, host)| {
            let state = replicas.get(host).filter(|state| state.is_streaming && !state.is_delayed)?;
            Some((host.clone(), state.incarnation.clone()))
        });
        let (paused, mut standbys): (BTreeMap<_, _>, BTreeMap<_, _>) =
            streaming.partition(|(host, _)| replicas[host].is_paused);
        let is_wanted = |host: &HostName| rule.is_at_wanted_site(primary, host) && !self.reserves.contains(host);
        if standbys.keys().filter(|host| is_wanted(host)).count() >= usize::from(self.count(rule)) {
            standbys.retain(|host, _| is_wanted(host));
        }

        // Without its agent, a standby can prove nothing in a failover. As the last one, it still keeps the commits.
        if level.has(GatedClusterFeature::StandbyData) && standbys.is_empty() {
            let silent = rule.hosts.iter().filter(|(member, host)| {
                let is_candidate = is_usable(member) && rule.synchronous.is_candidate(member);
                is_candidate && !replicas.contains_key(*host) && downstreams.contains(host.as_str())
            });
            standbys.extend(silent.filter_map(|(_, host)| Some((host.clone(), self.set.standbys.get(host)?.clone()))));
        }

        // Below the minimum, commits block. A standby that can confirm them then counts, even if its agent is silent or
        // its replay is paused.
        let min = usize::from(rule.synchronous.min);
        if level.has(GatedClusterFeature::SilentStandbysKept) && standbys.len() < min {
            let connected = rule.hosts.iter().filter(|(member, host)| {
                let is_unobserved = !is_usable(member) || !replicas.contains_key(*host);
                is_unobserved && rule.synchronous.is_candidate(member) && downstreams.contains(host.as_str())
            });
            standbys
                .extend(connected.filter_map(|(_, host)| Some((host.clone(), self.set.standbys.get(host)?.clone()))));
            standbys.extend(paused.into_iter().take(min.saturating_sub(standbys.len())));
        }
        Some(self.set_of(rule, standbys))
    }

    /// Whether a standby has followed the outdated primary. Its position then looks newer than the commits that it lacks.
    pub fn is_on_restored_timeline(&self, state: &ReplicaState) -> bool {
        let restored = self.restored_timeline.filter(|_| self.is_primary_outdated);
        restored.zip(state.position.as_ref()).is_some_and(|(restored, own)| own.timeline() >= restored)
    }

    /// Whether a standby still has every commit that it has confirmed.
    pub fn trusts(&self, host: &HostName, state: &ReplicaState) -> bool {
        self.set.trusts(host, state) && !self.is_on_restored_timeline(state)
    }

    /// The number of standbys that confirm each commit, if that many are available.
    pub fn count(&self, rule: &ReplicationRule) -> u8 {
        if rule.keeps_count { self.kept_count.unwrap_or(0) } else { rule.synchronous.count }
    }

    /// Returns how many standbys must confirm a commit when `available` standbys can do so.
    pub fn required_acks(&self, rule: &ReplicationRule, available: usize) -> u8 {
        self.count(rule).min(u8::try_from(available).unwrap_or(u8::MAX)).max(rule.synchronous.min)
    }

    /// Notes the setting in a result of `host`. The count never falls by itself, because a fallback to fewer standbys
    /// is temporary.
    pub fn keep_setting(&mut self, rule: &ReplicationRule, host: &HostName, result: &Value) {
        if !rule.keeps_count {
            (self.kept_count, self.reserves) = Default::default();
            return;
        }
        let seen = ReplicaState::from_result(result).and_then(|state| state.quorum);
        let Some(seen) = seen.filter(|seen| seen.required_acks > 0 && !seen.standbys.is_empty()) else { return };
        if self.kept_count.is_none() && self.set.required_acks == 0 && !seen.standbys.contains("*") {
            let awaited = &seen.standbys - &CommitEvidence::of(result).potential;
            let is_awaited = |own: &HostName| awaited.iter().any(|name| name.eq_ignore_ascii_case(own.as_str()));
            // Standbys with other names than their hosts cannot be told apart.
            if rule.hosts.values().any(|own| own != host && is_awaited(own)) {
                self.reserves = rule.hosts.values().filter(|own| *own != host && !is_awaited(own)).cloned().collect();
            }
        }
        self.kept_count = self.kept_count.max(Some(seen.required_acks));
    }

    /// Returns the set in which these standbys confirm commits. It has no baseline yet.
    pub fn set_of(&self, rule: &ReplicationRule, standbys: BTreeMap<HostName, Option<String>>) -> SynchronousSet {
        match self.required_acks(rule, standbys.len()) {
            required_acks if required_acks > 0 && !self.is_disabled => {
                SynchronousSet { required_acks, standbys, ..SynchronousSet::default() }
            }
            _ => SynchronousSet::default(),
        }
    }
}

impl super::Group {
    /// Whether the member's agent has refused to discard its WAL, so that an operator must decide.
    pub fn has_refused_discard(&self, member: &MemberName) -> bool {
        let host = self.definition.replication.as_ref().and_then(|rule| rule.hosts.get(member));
        host.is_some_and(|host| self.replication.refused_discards.contains(host))
    }
}

/// Every acknowledged commit is at or below `baseline`, or is on at least `required_acks` of the `standbys`.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SynchronousSet {
    /// With 0, only the primary is known to have every commit.
    pub required_acks: u8,
    /// Each standby with the incarnation that is trusted, if that is known. In another incarnation it may have lost
    /// commits that it confirmed, until a sample shows that its log is whole.
    pub standbys: BTreeMap<HostName, Option<String>>,
    pub baseline: Option<ReplicationPosition>,
    /// Whether a change has started and has not been reported. The set then holds for the old and the new setting.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_changing: bool,
}

impl SynchronousSet {
    /// The setting that the primary must have.
    pub fn quorum(&self) -> CommitQuorum {
        CommitQuorum {
            required_acks: self.required_acks,
            standbys: self.standbys.keys().map(ToString::to_string).collect(),
        }
    }

    /// Makes the set hold both for the current setting and for `other`.
    pub fn weaken(&mut self, other: &SynchronousSet) {
        self.required_acks = self.required_acks.min(other.required_acks);
        for (host, incarnation) in &other.standbys {
            self.standbys.entry(host.clone()).or_insert_with(|| incarnation.clone());
        }
        self.is_changing = true;
    }

    /// Whether `host` is in the set, in its trusted incarnation.
    pub fn trusts(&self, host: &HostName, state: &ReplicaState) -> bool {
        state.incarnation.is_some() && self.standbys.get(host) == Some(&state.incarnation)
    }

    /// Whether every quorum that could confirm a commit includes one of `counted` standbys of the set.
    pub fn is_intersected_by(&self, counted: usize) -> bool {
        counted > 0 && self.standbys.len().saturating_sub(counted) < usize::from(self.required_acks)
    }

    /// Whether a server at `position` has the commits from before the set took effect.
    pub fn has_baseline(&self, position: &ReplicationPosition) -> bool {
        self.baseline.as_ref().is_none_or(|baseline| position.covers(baseline))
    }
}

/// Names a server that has every acknowledged commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PromotionProof {
    pub member: MemberName,
    pub host: HostName,
    pub position: ReplicationPosition,
    /// Whether that server has not replayed `position` yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_replaying: bool,
    /// The standbys whose stopped replication keeps the old primary from committing. Empty if the proof rests on the
    /// old primary's own log instead.
    pub fenced_by: BTreeSet<HostName>,
}

/// What a run has learned about the database servers.
#[skip_serializing_none]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RunReplicationState {
    /// The latest report of each server.
    pub replicas: BTreeMap<HostName, ReplicaState>,
    /// The set that takes effect when the primary reports its setting.
    pub next_set: Option<SynchronousSet>,
    /// The standbys that fenced the old primary, if the role moved without waiting for its lease.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub fenced_by: BTreeSet<HostName>,
}
