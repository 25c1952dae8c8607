//! Probes a component that consists of several services or endpoints.

use baton_agent_host::{action::ActionContext, probe_result::ProbeResult};
use baton_model::{group::ListedProbe, outcome::Fault};
use futures::future::{BoxFuture, join_all};

use super::HealthProbe;

pub(super) struct ProbeList {
    names: Vec<String>,
    probes: Vec<HealthProbe>,
    /// How many probes must pass.
    required: usize,
}

impl ProbeList {
    pub(super) fn new(list: &[ListedProbe], required: usize) -> Result<Self, Fault> {
        let name = |listed: &ListedProbe| match listed {
            ListedProbe::Service(service) => service.name.clone(),
            ListedProbe::Tcp(tcp) => format!("{}:{}", tcp.host, tcp.port),
            ListedProbe::Http(http) => http.url.clone(),
        };
        let probes = list.iter().map(|listed| HealthProbe::new(&listed.to_probe())).collect::<Result<_, _>>()?;
        Ok(Self { names: list.iter().map(name).collect(), probes, required })
    }

    pub(super) fn check<'a>(&'a mut self, context: &'a ActionContext) -> BoxFuture<'a, ProbeResult> {
        Box::pin(async move {
            let results = join_all(self.probes.iter_mut().map(|probe| probe.check(context))).await;
            combine(&self.names, &results, self.required)
        })
    }
}

/// The component has failed only if too few probes would pass even if all inconclusive ones did.
fn combine(names: &[String], results: &[ProbeResult], required: usize) -> ProbeResult {
    let describe = |(name, result): (&String, &ProbeResult)| match result.text() {
        text if text.contains(name.as_str()) => text.to_owned(),
        text => format!("{name}: {text}"),
    };
    let (mut unknown, mut failed) = (Vec::new(), Vec::new());
    for entry in names.iter().zip(results) {
        match entry.1 {
            ProbeResult::Healthy(_) => {}
            ProbeResult::Unknown(_) => unknown.push(describe(entry)),
            _ => failed.push(describe(entry)),
        }
    }

    let passed = results.len() - unknown.len() - failed.len();
    if passed >= required {
        ProbeResult::Healthy(format!("{passed} of {} probes pass", results.len()))
    } else if passed + unknown.len() >= required {
        ProbeResult::Unknown(unknown.join("; "))
    } else {
        ProbeResult::Unhealthy(failed.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::{ProbeResult::*, *};

    #[test]
    fn list_fails_only_if_too_few_probes_can_pass() {
        let text = str::to_owned;
        let (up, down, unknown) = (Healthy(text("up")), Died(text("killed")), Unknown(text("b is missing")));
        for (results, required, expected) in [
            ([up.clone(), up.clone()], 2, Healthy(text("2 of 2 probes pass"))),
            ([down.clone(), up.clone()], 1, Healthy(text("1 of 2 probes pass"))),
            ([down.clone(), up.clone()], 2, Unhealthy(text("a: killed"))),
            ([down.clone(), unknown.clone()], 2, Unhealthy(text("a: killed"))),
            ([down, unknown.clone()], 1, Unknown(text("b is missing"))),
            ([up, unknown], 2, Unknown(text("b is missing"))),
        ] {
            assert_eq!(combine(&["a", "b"].map(text), &results, required), expected);
        }
    }
}
