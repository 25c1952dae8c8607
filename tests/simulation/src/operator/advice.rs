//! An operator who knows nothing but what status recommends.

use baton_cli::{failure::CliError, files::load_files};
use baton_proto::v1::{ActRequest, PlanRequest, SourceFile, StartRequest};
use baton_status::{
    alert::{AlertSeverity, group_alerts},
    forecast::LossScope,
    view::{GroupView, PlanView},
};

use super::{OperatorRequestRecord, SimulatedOperator};
use crate::plan::outage::GROUP;

/// The verb under which a recommended command is logged, with its line as the token.
pub const ADVICE: &str = "advice";
/// The verb under which the forecasts are logged, with their JSON as the token.
pub const FORECAST: &str = "forecast";

/// While the service is down, only the critical alerts and the forecast count.
fn find_advice(view: &GroupView, is_down: bool) -> Option<String> {
    let forecast = view.forecast_for(LossScope::Server).and_then(|own| own.command.clone()).filter(|_| is_down);
    let alerts = group_alerts(view).into_iter().filter(|alert| !is_down || alert.grade == AlertSeverity::Critical);
    let mut commands = alerts.filter_map(|alert| alert.command).filter_map(|line| match line.split(' ').nth(1)? {
        // There is no forecast during a halted move, unless the primary's host is lost.
        "plan" if is_down && view.forecast.is_empty() => Some(line.replacen("plan", "run", 1)),
        "plan" => forecast.clone(),
        // It offers a retry too, which is of no use while nothing is repaired.
        "show" => view.open_run.as_ref().filter(|run| run.is_halted()).map(|run| format!("baton abort {}", run.id)),
        "run" | "failover" | "auto" | "adopt" => Some(line),
        _ => None,
    });
    commands.next().or(forecast.clone())
}

impl SimulatedOperator {
    pub(super) async fn follow_advice(&mut self, is_down: bool) -> Result<(), CliError> {
        let view = self.group(GROUP).await?;
        let alerts = group_alerts(&view).into_iter().map(|alert| format!("{} {:?}", alert.says, alert.command));
        alerts
            .chain(view.forecast.first().map(ToString::to_string))
            .for_each(|line| self.trace.record(&self.name, format!("reads: {line}")));

        let is_busy = view.open_run.as_ref().is_some_and(|run| !run.is_halted());
        let Some(line) = find_advice(&view, is_down).filter(|_| !is_busy) else { return Ok(()) };
        self.note(ADVICE, line.clone());

        // The plan of a rejoin asks for this if the member may have diverged.
        let consent = if line.contains(" rejoin ") { " --accept-data-loss" } else { "" };
        self.run_line(&format!("{line}{consent}")).await
    }

    pub(super) async fn read_forecast(&mut self) -> Result<(), CliError> {
        let view = self.group(GROUP).await?;
        self.note(FORECAST, serde_json::to_string(&view.forecast).expect("a forecast has string keys"));
        Ok(())
    }

    fn note(&self, verb: &str, token: String) {
        let (operator, sent) = (self.name.clone(), self.ground.tick());
        self.log.begin(OperatorRequestRecord {
            operator,
            verb: verb.to_owned(),
            run: None,
            token,
            sent,
            acknowledged: false,
        });
    }

    pub(super) async fn run_line(&mut self, line: &str) -> Result<(), CliError> {
        if let Some(path) = line.strip_prefix("baton apply ") {
            let files = load_files(&[path.into()])?.files.into_iter();
            return self.apply(files.map(|(path, text)| SourceFile { path, text }).collect()).await;
        }

        self.trace.record(&self.name, format!("$ {line}"));
        match &Vec::from_iter(line.split(' '))[1..] {
            ["abort", ..] => self.act_on_open_run(GROUP, "abort").await,
            ["auto", word, ..] => {
                let request = ActRequest { group: GROUP.to_owned(), guard: word.to_string(), ..self.request("auto") };
                self.act(request, None).await
            }
            ["run", _, runbook, options @ ..] | [runbook, _, options @ ..] => self.run_runbook(runbook, options).await,
            _ => panic!("the simulation cannot run {line:?}"),
        }
    }

    async fn run_runbook(&mut self, runbook: &str, options: &[&str]) -> Result<(), CliError> {
        let values = |name: &'static str| options.windows(2).filter(move |pair| pair[0] == name).map(|pair| pair[1]);
        let pairs = |name| {
            values(name).filter_map(|pair| pair.split_once('=')).map(|(key, value)| (key.to_owned(), value.to_owned()))
        };
        let plan = PlanRequest {
            group: GROUP.to_owned(),
            runbook: runbook.to_owned(),
            to: values("--to").collect(),
            inputs: pairs("-i").collect(),
            overrides: pairs("--override").collect(),
            accept_data_loss: options.contains(&"--accept-data-loss"),
            reason: self.token(),
            ..PlanRequest::default()
        };

        let view: PlanView = self.client.plan(plan.clone()).await?;
        let request = StartRequest {
            request_id: self.client.request_id(),
            accepted_data_loss: if plan.accept_data_loss { GROUP } else { "" }.to_owned(),
            plan: Some(plan),
            digest: view.digest.0.clone(),
            shown: serde_json::to_vec(&view.plan).expect("a plan has string keys").into(),
            shown_bill: view
                .bill
                .map(|bill| serde_json::to_vec(&bill).expect("it has string keys"))
                .unwrap_or_default()
                .into(),
        };
        self.client.start(request).await.map(drop)
    }
}
