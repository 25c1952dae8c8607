//! `baton-agent self-test PRODUCT`: runs Baton's checks against a real installation and writes the results to one file.
//!
//! It runs with the administrator's own permissions, and the agent's policy does not apply. It is read-only: any action
//! that could change something is rejected.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, bail};
use baton_model::{
    action::Action,
    expression::{Expression, ExpressionScope},
    group::Group,
    ids::HostName,
    outcome::Fault,
    parse::parse_group,
    time::Moment,
};
use serde_json::Value;
use sysinfo::System;
use tokio_util::sync::CancellationToken;

use crate::{
    action::{ActionContext, ActionContextOptions, ActionFailure, ActionSuccess},
    policy::Policy,
    secrets::{SecretRedactor, SecretStore, passwords},
    system::HostServiceEnvironment,
};

pub mod evidence;
pub mod checklist;
pub mod command;
mod host_scope;

use checklist::{SelfTestCheck, SelfTestChecklist};
use evidence::{FORMAT_VERSION, SelfTestCheckOutcome, SelfTestReport, SelfTestWarning};
use host_scope::SelfTestHostContext;

/// Timeout for one check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// Options for a self-test run.
pub struct SelfTestOptions {
    pub product: String,
    /// The path of the group file for this installation of the product.
    pub group: PathBuf,
    /// This host's name in the group file. Defaults to the machine's host name.
    pub host: Option<String>,
    pub secrets: Arc<SecretStore>,
    pub host_access: HostServiceEnvironment,
    pub now: Moment,
}

/// The self-test report, and the redactors that remove secrets from it before it is written.
pub struct SelfTestOutcome {
    pub report: SelfTestReport,
    pub redactors: Vec<Arc<SecretRedactor>>,
}

/// Runs all self-test checks. A failed check is recorded in the report; an error is returned only if the checks cannot
/// be run at all.
pub async fn perform(options: &SelfTestOptions) -> anyhow::Result<SelfTestOutcome> {
    let Some(checklist) = SelfTestChecklist::for_product(&options.product) else {
        let known: Vec<&str> = checklist::products().collect();
        bail!("BTN-0482 no self-test for product {:?}. Supported products: {}.", options.product, known.join(", "));
    };
    let group = read_group(&options.group, &options.product)?;
    let host = local_host_name(&group, options.host.as_deref())?;
    let site = SelfTestHostContext::new(&group, &host, &checklist);
    let policy = Arc::new(Policy::unlimited());
    let mut runner =
        SelfTestCheckRunner { options, policy, site, redactors: Vec::new(), results: Vec::new(), warnings: Vec::new() };
    for check in &checklist.questions {
        runner.run_check(check).await?;
    }
    let evidence = SelfTestReport {
        evidence: FORMAT_VERSION,
        product: options.product.clone(),
        version: env!("CARGO_PKG_VERSION"),
        host: host.to_string(),
        taken: options.now.utc(),
        answers: runner.results,
        doubts: runner.warnings,
    };
    Ok(SelfTestOutcome { report: evidence, redactors: runner.redactors })
}

fn read_group(path: &Path, product: &str) -> anyhow::Result<Group> {
    let remedy =
        "Pass your group file with --group. If the file has a \"use\" key, expand it first with \"baton expand\"";
    let bytes =
        std::fs::read(path).with_context(|| format!("BTN-0482 cannot read group file {}. {remedy}", path.display()))?;
    let text = baton_encoding::decode(bytes).map_err(|foreign| {
        anyhow::anyhow!(
            "BTN-0482 cannot decode group file {}: {}; {}",
            path.display(),
            foreign.message,
            baton_encoding::REMEDY
        )
    })?;
    let group = parse_group(&path.display().to_string(), &text).map_err(|faults| {
        let faults: Vec<String> = faults.iter().map(ToString::to_string).collect();
        anyhow::anyhow!("BTN-0482 cannot parse the group file:\n{}", faults.join("\n"))
    })?;
    // An expanded group file lists its products with their versions, as in "postgresql@3, pgbouncer@1".
    let is_listed = |named: &str| named.split(", ").any(|id| id.split('@').next() == Some(product));
    match group.product.as_deref() {
        Some(named) if !is_listed(named) => {
            bail!("BTN-0482 {} is a group file for {named}, but the self-test is for {product}.", path.display())
        }
        _ => Ok(group),
    }
}

/// Returns this machine's host name as it appears in the group file.
fn local_host_name(group: &Group, named: Option<&str>) -> anyhow::Result<HostName> {
    let machine = System::host_name().unwrap_or_default().to_lowercase();
    let found = match named {
        Some(named) => group.all_hosts().find(|host| host.as_str() == named),
        None => find_host_by_machine_name(group, &machine),
    };
    found.cloned().with_context(|| {
        let hosts: Vec<&str> = group.all_hosts().map(HostName::as_str).collect();
        let name = named.unwrap_or(&machine);
        format!("BTN-0482 the group has no host {name:?}. Pass one of these with --host: {}", hosts.join(", "))
    })
}

/// Finds the group's host that matches this machine's full or short host name. Windows reports only the short name.
fn find_host_by_machine_name<'a>(group: &'a Group, machine: &str) -> Option<&'a HostName> {
    let short = machine.split('.').next();
    let named = group.all_hosts().find(|host| host.as_str() == machine || Some(host.as_str()) == short);
    named.or_else(|| {
        let mut candidates = group.all_hosts().filter(|host| host.as_str().split('.').next() == Some(machine));
        candidates.next().filter(|_| candidates.next().is_none())
    })
}

struct SelfTestCheckRunner<'a> {
    options: &'a SelfTestOptions,
    policy: Arc<Policy>,
    site: SelfTestHostContext,
    redactors: Vec<Arc<SecretRedactor>>,
    results: Vec<SelfTestCheckOutcome>,
    warnings: Vec<SelfTestWarning>,
}

impl SelfTestCheckRunner<'_> {
    async fn run_check(&mut self, check: &SelfTestCheck) -> anyhow::Result<()> {
        if !self.site.is_applicable(check) {
            return Ok(());
        }
        let scopes = match self.site.item_scopes(check) {
            Ok(scopes) => scopes,
            Err(error) => {
                self.add_warning(check, None, &error.to_string());
                return Ok(());
            }
        };
        for mut scope in scopes {
            let of = scope.get("item").and_then(Value::as_str).map(str::to_owned);
            for (name, params) in &check.ask {
                let params = match self.site.params(params, &scope) {
                    Ok(params) => params,
                    Err(error) => {
                        self.add_warning(check, of.as_deref(), &error.to_string());
                        continue;
                    }
                };
                let result = match self.site.action(name, params.clone()) {
                    Ok(action) => self.run_action(&action).await?,
                    Err(fault) => Err(fault),
                };
                let (message, found, fault) = match result {
                    Ok(effect) => (effect.summary, effect.data, None),
                    Err(fault) => (String::new(), Value::Null, Some(fault)),
                };
                scope.insert("found".to_owned(), found.clone());
                self.evaluate_rules(check, of.as_deref(), &scope, fault.as_ref());
                for disagreement in baton_agent_sqlserver::codes::find_disagreements(&found) {
                    self.add_warning(check, of.as_deref(), &disagreement);
                }
                self.results.push(SelfTestCheckOutcome {
                    question: check.name.clone(),
                    of: of.clone(),
                    action: name.clone(),
                    params,
                    says: passwords::mask_command_line(&message),
                    found: evidence::redact_credentials(found),
                    fault: fault.map(|fault| Fault { message: passwords::mask_command_line(&fault.message), ..fault }),
                });
            }
        }
        Ok(())
    }

    /// Performs a read-only action outside any task, as a dry run does. Other actions are rejected.
    async fn run_action(&mut self, action: &Action) -> anyhow::Result<Result<ActionSuccess, Fault>> {
        let perform = match crate::bind(action) {
            Ok(perform) if is_read_only(action) => perform,
            Ok(_) => {
                let message = format!("cannot run {} in a self-test: the action is not read-only", action.name());
                return Ok(Err(Fault::new(btn::SELF_TEST_CHECK_FAILED, message, "Install a newer agent.")));
            }
            Err(fault) => return Ok(Err(fault)),
        };
        let context = ActionContext::new(ActionContextOptions {
            task: None,
            directory: None,
            run_directory: None,
            policy: self.policy.clone(),
            secrets: self.options.secrets.clone(),
            host: self.options.host_access.clone(),
            timeout: CHECK_TIMEOUT,
            cancel: CancellationToken::new(),
            progress: None,
        });
        let context = context.context("start a check")?;
        self.redactors.push(context.redactor().clone());
        Ok(match perform.act(&context).await {
            Ok(effect) => Ok(effect),
            Err(ActionFailure::Failed(fault) | ActionFailure::UnknownOutcome(fault)) => Err(fault),
        })
    }

    fn evaluate_rules(
        &mut self,
        check: &SelfTestCheck,
        of: Option<&str>,
        scope: &ExpressionScope,
        fault: Option<&Fault>,
    ) {
        if let Some(fault) = fault {
            if !check.fine.iter().any(|code| fault.code.starts_with(code.as_str())) {
                self.add_warning(check, of, &fault.to_string());
            }
            return;
        }
        for rule in &check.good {
            let holds = Expression::parse(&rule.that).and_then(|that| that.with_numeric_coercion().holds(scope));
            match holds {
                Ok(true) => {}
                Ok(false) => self.add_warning(check, of, &rule.otherwise),
                Err(error) => self.add_warning(check, of, &format!("{} ({error})", rule.otherwise)),
            }
        }
    }

    fn add_warning(&mut self, check: &SelfTestCheck, of: Option<&str>, message: &str) {
        let (check, of) = (check.name.clone(), of.map(str::to_owned));
        self.warnings.push(SelfTestWarning { question: check, of, says: passwords::mask_command_line(message) });
    }
}

/// Returns whether the action is read-only. A PowerShell cmdlet is judged by its verb alone.
fn is_read_only(action: &Action) -> bool {
    match action {
        Action::ExecPowershell(shell) => {
            shell.get.is_none() && ["Get-", "Test-"].iter().any(|verb| shell.run.cmdlet.starts_with(verb))
        }
        _ => action.is_check(),
    }
}

#[cfg(test)]
mod tests;
