//! `baton-agent self-test`: its arguments, and the file that it writes.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use baton_model::time::Moment;
use baton_platform::{
    atomic_file::{self, AtomicWriteOptions},
    clock::{Clock as _, SystemClock},
    config::ConfigSource,
    os,
};
use clap::{Args, builder::PossibleValuesParser};

use crate::{
    commands::self_test::{self, checklist},
    config::AgentConfig,
    os_service,
    secrets::{SecretStore, SecretStoreOptions},
    startup::{credentials, host_from_config},
    system::HostServiceEnvironment,
};

#[derive(Debug, Args)]
pub struct SelfTestArgs {
    #[arg(value_parser = PossibleValuesParser::new(checklist::products().chain([os_service::SELF_TEST])))]
    product: String,
    /// The product's group file, edited for your site.
    #[arg(long, value_name = "FILE", default_value = "group.yaml")]
    group: PathBuf,
    /// This host's name in the group file. Defaults to the machine's host name.
    #[arg(long, value_name = "NAME")]
    host: Option<String>,
    /// The output file. Defaults to self-test-PRODUCT-HOST.json in the current directory.
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
}

/// Runs a self-test. If the agent is not configured yet, secrets are read from the default directory.
pub async fn run(config: &Path, args: SelfTestArgs) -> anyhow::Result<()> {
    if args.product == os_service::SELF_TEST {
        let configuration: AgentConfig = ConfigSource::read(config)?.parse()?;
        println!("{}", os_service::measure(&configuration.state).await?);
        return Ok(());
    }
    let (secrets, host_environment) = match config.exists() {
        true => {
            let configuration: AgentConfig = ConfigSource::read(config)?.parse()?;
            (configuration.secret_store_options(credentials()), host_from_config(&configuration)?)
        }
        false => {
            let directory = Some(Path::new(os::AGENT_CONFIGURATION).with_file_name("secrets"));
            (SecretStoreOptions { directory, ..SecretStoreOptions::default() }, HostServiceEnvironment::default())
        }
    };
    let options = self_test::SelfTestOptions {
        product: args.product,
        group: args.group,
        host: args.host,
        secrets: Arc::new(SecretStore::new(secrets)),
        host_access: host_environment,
        now: Moment(SystemClock::new().now_unix_ms()),
    };
    let self_test::SelfTestOutcome { report, redactors: known } = self_test::perform(&options).await?;
    let name = || PathBuf::from(format!("self-test-{}-{}.json", report.product, report.host));
    let path = args.to.unwrap_or_else(name);
    let owner_only = AtomicWriteOptions { mode: Some(0o600), ..AtomicWriteOptions::default() };
    atomic_file::write(&path, report.to_json(&known).as_bytes(), &owner_only)?;
    report.doubts.iter().for_each(|warning| println!("{warning}"));
    let (answers, warnings) = (report.answers.len(), report.doubts.len());
    println!(
        "Wrote {answers} results and {warnings} warnings to {}. Review the file before you share it.",
        path.display()
    );
    Ok(())
}
