//! Checks each product's self-test checklist against its example group files.

use std::fs;

use baton_planner::expand::{ExpansionFileSources, NEWEST_LEVEL, expand_group};
use baton_test_kit::products;
use tempfile::NamedTempFile;

use super::*;

/// Expands the example group files of a product, as an administrator does before the self-test.
fn group_files(product: &str) -> Vec<NamedTempFile> {
    let examples = products::examples().into_iter().filter(|(id, _)| id.split('@').next() == Some(product));
    let expand = |(id, path): (String, PathBuf)| {
        let text = fs::read_to_string(&path).expect("an example").replace(&format!("use: {id}"), "use: ./.");
        let files = products::product_files(path.parent().expect("a directory")).expect("the product's files");
        let read_file = |path: &str| {
            let source = path.rsplit('/').next().and_then(|name| files.get(name)).ok_or("no such file")?;
            fs::read_to_string(source).map_err(|error| error.to_string())
        };
        let sources = ExpansionFileSources { read_file: &read_file, built_in: &[], level: NEWEST_LEVEL, stored: &[] };
        let expansion = expand_group(&path.display().to_string(), &text, sources).expect("a valid example");
        let file = NamedTempFile::new().expect("a file");
        fs::write(&file, &expansion.expect("the example uses a product").files[0].1).expect("written");
        file
    };
    examples.map(expand).collect()
}

fn groups(product: &str) -> Vec<Group> {
    let read = |file: NamedTempFile| read_group(file.path(), product).unwrap_or_else(|error| panic!("{error:#}"));
    group_files(product).into_iter().map(read).collect()
}

#[test]
fn shipped_self_test_checklists_contain_only_read_only_actions() {
    for product in checklist::products() {
        let checklist = SelfTestChecklist::for_product(product).expect("a checklist for the product");
        for rule in checklist.questions.iter().flat_map(|check| &check.good) {
            Expression::parse(&rule.that).unwrap_or_else(|error| panic!("{product}: {error}"));
        }
        let mut checked_actions = 0;
        for (group, host) in groups(product).iter().flat_map(|group| group.all_hosts().map(move |host| (group, host))) {
            let site = SelfTestHostContext::new(group, host, &checklist);
            for check in checklist.questions.iter().filter(|check| site.is_applicable(check)) {
                let about = format!("{product}, {host}: {}", check.name);
                let scopes = site.item_scopes(check).unwrap_or_else(|error| panic!("{about}: {error}"));
                for (scope, (name, params)) in
                    scopes.iter().flat_map(|scope| check.ask.iter().map(move |ask| (scope, ask)))
                {
                    let params = site.params(params, scope).unwrap_or_else(|error| panic!("{about}: {error}"));
                    let action = site.action(name, params).unwrap_or_else(|fault| panic!("{about}: {fault}"));
                    match crate::bind(&action) {
                        Ok(_) => assert!(is_read_only(&action), "{about}"),
                        // Only a PowerShell action may be rejected as invalid here, because the path of
                        // `powershell.exe` is valid only on Windows.
                        Err(fault) => assert_eq!((name.as_str(), fault.code.as_str()), ("exec.powershell", "BTN-0531")),
                    }
                    checked_actions += 1;
                }
            }
        }
        assert!(checked_actions > 0, "{product} has no example, or no check applies to it");
    }
}

#[test]
fn self_test_omits_connections_of_application_logins() {
    let mut group = groups("avaya-pom").remove(0);
    group.connections.insert("app".to_owned(), serde_json::json!({ "kind": "sqlserver" }));
    group.vars.insert("login_connections".to_owned(), serde_json::json!(["app"]));
    let checklist = SelfTestChecklist::for_product("avaya-pom").expect("a checklist for the product");
    let check = checklist.questions.iter().find(|check| check.name == "instance").expect("the check of permissions");

    let contexts = group.all_hosts().map(|host| SelfTestHostContext::new(&group, host, &checklist));
    let scopes: Vec<_> = contexts.flat_map(|context| context.item_scopes(check).expect("connections")).collect();

    assert!(!scopes.is_empty() && scopes.iter().all(|scope| scope["item"] != "app"));
}

#[test]
fn windows_checklist_has_no_linux_paths() {
    let questions =
        SelfTestChecklist::for_system("persistent-chat", "windows").expect("a checklist for the product").questions;
    assert!(["system", "room", "service"].iter().all(|name| questions.iter().any(|check| check.name == *name)));
    for check in &questions {
        for params in check.ask.values() {
            let path = params.pointer("/argv/0").or_else(|| params.get("path")).and_then(Value::as_str);
            assert!(path.is_none_or(|path| path.starts_with(r"C:\")), "{}: {path:?}", check.name);
        }
    }
}

#[test]
fn self_test_allows_only_read_only_powershell_cmdlets() {
    for (verb, read_only) in [("Get-CsPool", true), ("Test-CsPool", true), ("Set-CsPool", false)] {
        let params = serde_json::json!({ "shell": "/opt/pwsh", "run": { "cmdlet": verb } });
        let action = Action::parse("exec.powershell", &params).expect("parameters");
        assert_eq!(is_read_only(&action), read_only, "{verb}");
    }
}

#[test]
fn short_host_name_matches_only_when_unambiguous() {
    let group = &groups("persistent-chat")[0];
    let found = |machine: &str| find_host_by_machine_name(group, machine).map(HostName::as_str);
    for machine in ["dal-sql-1", "dal-sql-1.litwareinc.com"] {
        assert_eq!(found(machine), Some("dal-sql-1.litwareinc.com"));
    }
    for machine in ["dal-sql", "dal-sql-1.example.org", ""] {
        assert_eq!(found(machine), None, "{machine}");
    }
}

#[test]
fn self_test_rejects_unknown_host_and_wrong_product() {
    let group = &groups("teradata-data-mover")[0];
    assert_eq!(local_host_name(group, Some("dm2")).expect("it is there").as_str(), "dm2");
    let unknown = local_host_name(group, Some("dm9")).expect_err("the host is unknown").to_string();
    assert!(unknown.contains("\"dm9\"") && unknown.contains("dm1, dm2"), "{unknown}");
    let file = group_files("avaya-pom").remove(0);
    let other =
        read_group(file.path(), "teradata-data-mover").expect_err("the group file is for another product").to_string();
    assert!(other.starts_with("BTN-0482") && other.contains("avaya-pom"), "{other}");
}
