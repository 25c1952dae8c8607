use std::{path::Path, sync::Arc};

use baton_model::assignment::AssignedComponent;
use baton_test_kit::poll::wait_for;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::{
    action::ActionContextOptions,
    policy::Policy,
    secrets::SecretStore,
    system::HostServiceEnvironment,
    test_support::{DummyServerProcess, exclusive_component},
};

/// A host without a system bus, whose policy allows everything.
fn context() -> ActionContext {
    let allowed = "services = ['*']\nprograms = ['/**']\nusers = ['*']";
    let context = ActionContext::new(ActionContextOptions {
        task: None,
        directory: None,
        run_directory: None,
        policy: Arc::new(Policy::parse(Path::new("/policy"), allowed).expect("a policy")),
        secrets: Arc::new(SecretStore::new(Default::default())),
        host: HostServiceEnvironment {
            bus: Some("unix:path=/nowhere/bus".to_owned()),
            ..HostServiceEnvironment::default()
        },
        timeout: Duration::from_secs(60),
        cancel: CancellationToken::new(),
        progress: None,
    });
    context.expect("a context without a directory opens no files")
}

#[tokio::test]
async fn process_found_by_health_probe_is_killed_only_as_last_resort() {
    let context = context();
    let mut server = DummyServerProcess::start().await;
    let probe = ComponentProbe::Process(server.selector.clone());
    let watched = AssignedComponent { probe: Ok(probe.clone()), ..exclusive_component() };
    let theirs = (("other".parse().expect("a name"), watched.component.clone()), ComponentHostResources::of(&watched));
    let unit = json!({ "name": "pg-a", "manager": "systemd" });
    let unit = Action::parse("service.stop", &unit).expect("an action");
    let script = Action::parse("exec.run", &json!({ "argv": ["/opt/stop"] })).expect("an action");
    for (stop, others, refused) in [(&unit, vec![], "BTN-0501"), (&script, vec![theirs], "BTN-0512")] {
        let force =
            ComponentKillTarget::for_component(Some(stop), Some(&probe), others).expect("something can be killed");
        assert_eq!(force.kill(&context).await.expect_err("refused").code, refused);
        assert!(server.is_running(), "{refused}");
    }
    let force =
        ComponentKillTarget::for_component(Some(&script), Some(&probe), Vec::new()).expect("something can be killed");
    force.kill(&context).await.expect("the kill succeeds");
    wait_for(|| !server.is_running()).await;
}
