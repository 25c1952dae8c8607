//! Turns a host's response into the sample that is stored: within the size limit, and with its replication progress.

use baton_engine::level::FeatureLevel;
use baton_model::{
    action::ActionSpec,
    data_loss::TimestampedHostSample,
    group::{SAMPLE_BYTES_MAX, STORED_SAMPLE_BYTES_MAX},
    ids::GroupName,
    outcome::Fault,
};
use baton_planner::sample::HostStatusQuery;

use super::{HostStatusSampler, replication};

impl HostStatusSampler {
    /// Returns the response as it is stored. It is shrunk first, because the samples that it is compared with are, and
    /// again afterwards, because it inherits parts of the previous one.
    pub(super) fn prepare(
        &self,
        group: &GroupName,
        query: &HostStatusQuery,
        response: TimestampedHostSample,
    ) -> Result<TimestampedHostSample, Fault> {
        let response = shrink(query, self.annotate(group, query, shrink(query, response)));
        check_size(query, &response, self.log.with(|replica| replica.state.level))?;
        Ok(response)
    }

    /// Adds replication progress to a host's status sample, computed from the earlier samples.
    fn annotate(
        &self,
        group: &GroupName,
        query: &HostStatusQuery,
        mut response: TimestampedHostSample,
    ) -> TimestampedHostSample {
        if let Some(status_query) = &query.replication
            && let Some((_, times)) = self.primary_and_times(group)
        {
            let (queries, samples) = (self.group_queries(group), self.samples(group));
            let progress = replication::progress(query, &response, &queries, &samples, times, self.proposer.now());
            response.progress = progress.unwrap_or_default();
            let previous = samples.get(&query.sample).and_then(|hosts| hosts.get(&query.host)?.primary());
            status_query.database.carry_over(&mut response.data, previous.map(|previous| &previous.data));
        }
        response
    }
}

/// Leaves out the details of a large response.
fn shrink(query: &HostStatusQuery, mut response: TimestampedHostSample) -> TimestampedHostSample {
    if let Some(database) = query.action.as_ref().ok().and_then(|own| ActionSpec::of(&own.action).database) {
        database.shrink_if_too_large(&mut response.data);
    }
    response
}

/// Fails if the engine would refuse the response at this feature level.
fn check_size(query: &HostStatusQuery, response: &TimestampedHostSample, level: FeatureLevel) -> Result<(), Fault> {
    let bytes = response.data.to_string().len();
    if bytes <= if level >= FeatureLevel(10) { STORED_SAMPLE_BYTES_MAX } else { SAMPLE_BYTES_MAX } {
        return Ok(());
    }

    let HostStatusQuery { sample, host, .. } = query;
    let message = format!(
        "the result of periodic query {sample} from {host} was discarded: {bytes} bytes exceeds the size limit."
    );
    let remedy =
        "Split the query into several entries under \"samples\" in the group file, with fewer databases in each.";
    Err(Fault::new(btn::SAMPLE_DISCARDED, message, remedy))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn standby_with_merged_databases_is_seen_to_be_behind() {
        let connection = "{ kind: sqlserver, host: db, database: master, user: baton, password: \"${secret('sql')}\" }";
        let sample =
            format!("{{ on: database, action: {{ mssql.ag.sample: {{ connection: {connection}, group: ag }} }} }}");
        let directory = tempfile::tempdir().expect("a directory");
        let file = format!("{}samples: {{ ag: {sample} }}\n", crate::fixtures::UNFENCED);
        let sampler = crate::api::views::tests::api(directory.path(), &file).await.sampler;
        let shop: GroupName = "shop".parse().expect("a name");

        let mut behind = Vec::new();
        let servers = [("PRIMARY", "1234567000012345600001"), ("SECONDARY", "1234566000012345600001")];
        for (query, (role, lsn)) in sampler.group_queries(&shop).iter().zip(servers) {
            let row = |number: usize| {
                json!({
                    "name": format!("{number:0128}"), "is_local": true, "is_joined": true, "database_state": "ONLINE",
                    "synchronization_state": "SYNCHRONIZING", "last_hardened_lsn": lsn, "last_commit_lsn": lsn,
                })
            };
            let data = json!({ "role": role, "databases": Vec::from_iter((0..400).map(row)) });
            let response = TimestampedHostSample::new(sampler.proposer.now(), data);
            let response = sampler.prepare(&shop, query, response).expect("it fits");
            behind.push(response.progress.behind_since.is_some());
            sampler.lock().entry(&(shop.clone(), query.sample.clone(), query.host.clone())).latest = Some(response);
        }
        assert_eq!(behind, [false, true]);
    }
}
