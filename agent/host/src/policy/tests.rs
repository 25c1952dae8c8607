use super::*;

fn policy(text: &str) -> Policy {
    Policy::parse(Path::new("/etc/baton/policy.toml"), text).expect("a policy")
}

#[test]
fn empty_policy_denies_everything() {
    let policy = policy("");
    let codes: Vec<String> = [
        policy.check_service("POM"),
        policy.check_path("/etc/hosts").map(drop),
        policy.check_program("/bin/true").map(drop),
        policy.check_process("slon"),
        policy.check_database("127.0.0.1", 5432, "fdb"),
        policy.check_user("postgres"),
        policy.check_secret("fdb"),
        policy.check_cmdlet("Get-CsService"),
        policy.check_variable("BASH_ENV"),
        policy.check_start_condition("POM"),
    ]
    .into_iter()
    .map(|refused| refused.expect_err("nothing is allowed").code)
    .collect();
    let (last, others) = codes.split_last().expect("codes");
    assert_eq!(
        others,
        ["BTN-0401", "BTN-0402", "BTN-0403", "BTN-0403", "BTN-0404", "BTN-0405", "BTN-0406", "BTN-0407", "BTN-0410"]
    );
    assert_eq!(last, "BTN-0519");
}

#[test]
fn unlimited_policy_allows_everything() {
    let policy = Policy::unlimited();
    for allowed in [
        policy.check_service("MSSQL$RTC"),
        policy.check_path("/etc/hosts").map(drop),
        policy.check_program("/bin/true").map(drop),
        policy.check_database("127.0.0.1", 5432, "fdb"),
        policy.check_user("postgres"),
        policy.check_secret("fdb"),
        policy.check_cmdlet("Get-CsService"),
    ] {
        allowed.expect("allowed");
    }
}

#[test]
fn policy_denial_error_shows_which_entry_to_add() {
    let fault = policy("").check_service("POM").expect_err("refused");
    let text = fault.to_string();
    for part in ["BTN-0401", "\"POM\"", "/etc/baton/policy.toml", "services = [\"POM\"]"] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn adding_policy_line_suggested_in_error_grants_access() {
    type PolicyCheckFn = fn(&Policy) -> Result<(), Fault>;
    let checks: [PolicyCheckFn; 14] = [
        |policy| policy.check_url("https://[::1]:8443/pools/web?state=drain"),
        |policy| policy.check_service("POM[1]"),
        |policy| policy.check_service(r"srv-db\x2d1.mount"),
        |policy| policy.check_path("/etc/hosts").map(drop),
        |policy| policy.check_program("/bin/true").map(drop),
        |policy| policy.check_process("slon"),
        |policy| policy.check_database("127.0.0.1", 5432, "fdb"),
        |policy| policy.check_user("postgres"),
        |policy| policy.check_secret("fdb"),
        |policy| policy.check_cmdlet("Get-CsService"),
        |policy| policy.check_variable("BASH_FUNC_ls%%"),
        |policy| policy.check_directory_with_hook("/srv/absent", "/bin/true", &allow_any_path),
        |policy| policy.check_start_condition("postgresql@15-main"),
        |policy| policy.check_postgres("15/main"),
    ];
    for check in checks {
        let fault = check(&policy("")).expect_err("nothing is allowed");
        let from = fault.remedy.find(" = [").expect("a line");
        let key = fault.remedy[..from].rfind(' ').expect("a key") + 1;
        let end = fault.remedy.find("\"]").expect("the end of the suggested line") + 2;
        let line = &fault.remedy[key..end];
        assert!(check(&policy(line)).is_ok(), "{line} of: {fault}");
    }
}

#[test]
fn agent_account_and_named_instance_need_their_own_entries() {
    let connection = serde_json::json!({
        "kind": "sqlserver", "host": "db1", "instance_name": "RTC", "database": "mgc", "authentication": "windows",
    });
    let params = serde_json::json!({ "connection": connection, "sql": "SELECT 1" });
    let action = baton_model::action::Action::parse("sql.query", &params).expect("parameters");
    let check = |text: &str| policy(text).check(&policy_requirements(&action));
    let fault = check("databases = ['db1:1433/mgc', 'db1\\OTHER/mgc']").expect_err("another instance");
    assert!(fault.code == "BTN-0404" && fault.remedy.contains(r#"["db1\\RTC/mgc"]"#), "{fault}");
    let fault = check("databases = ['*']\nwindows_auth_hosts = ['db2']").expect_err("another host");
    assert!(fault.code == "BTN-0619" && fault.is_refusal() && fault.is_permanent_refusal(), "{fault}");
    assert_eq!(check("databases = ['db1\\RTC/mgc']\nwindows_auth_hosts = ['db1']"), Ok(()));
}

#[test]
fn dns_names_match_regardless_of_case_and_final_dot() {
    let policy = policy("dns_names = ['*.DB.example.test.']");
    let check = |name: &str| {
        let params = serde_json::json!({
            "server": "127.0.0.1", "zone": "example.test", "name": name, "values": [], "expected_values": [],
            "key": { "name": "baton", "secret": "" },
        });
        let action = baton_model::action::Action::parse("dns.record", &params).expect("parameters");
        policy.check(&policy_requirements(&action))
    };
    assert_eq!((check("orders.db.example.test"), check("Orders.db.EXAMPLE.test.")), (Ok(()), Ok(())));
    let fault = check("WWW.example.test.").expect_err("the name is not listed");
    assert!(fault.code == "BTN-0591" && fault.is_refusal() && fault.is_permanent_refusal(), "{fault}");
    assert!(fault.remedy.contains(r#"dns_names = ["www.example.test"]"#), "{fault}");
}

#[test]
fn virtual_ips_allow_only_listed_addresses_in_any_notation() {
    let policy = policy("virtual_ips = ['10.0.0.10/24', 'FD00:0::10', '10.0.1.*']");
    let check = |address: &str| {
        let action = baton_model::action::Action::parse("net.virtual_ip", &serde_json::json!({ "address": address }));
        policy.check(&policy_requirements(&action.expect("an action")))
    };
    for address in ["10.0.0.10/32", "fd00::0010/64", "10.0.1.7/24"] {
        assert_eq!(check(address), Ok(()), "{address}");
    }
    let fault = check("10.0.0.11/24").expect_err("not listed");
    assert!(fault.is_refusal() && fault.remedy.contains("virtual_ips = [\"10.0.0.11\"]"), "{fault}");
}

#[test]
fn database_pattern_matches_with_or_without_server() {
    let policy = policy("databases = ['fdb', '127.0.0.2:5433/e*']");
    assert!(policy.check_database("anywhere", 1, "fdb").is_ok());
    assert!(policy.check_database("127.0.0.2", 5433, "edb").is_ok());
    assert!(policy.check_database("127.0.0.3", 5433, "edb").is_err());
}

#[test]
fn process_name_without_path_is_not_allowed_by_wildcard_entry() {
    let policy = policy("programs = ['/usr/lib/postgresql/*/bin/slon', '/opt/x/slon_*', '/opt/y/*', '/opt/z/**']");
    assert!(policy.check_process("slon").is_ok());
    assert!(policy.check_process("slon_watchdog").is_err(), "a wildcard entry does not allow a bare name");
    assert!(policy.check_process("/opt/x/slon_watchdog").is_ok());
    assert!(policy.check_process("sshd").is_err());
    assert!(policy.check_process("/usr/lib/postgresql/15/bin/slon").is_ok());
    assert!(policy.check_process("/usr/bin/slon").is_err());
}

#[test]
fn executable_is_allowed_through_listed_symlink() {
    let directory = tempfile::tempdir().expect("a directory");
    let root = directory.path().canonicalize().expect("real");
    std::fs::write(root.join("slon-2.2"), "x").expect("written");
    std::os::unix::fs::symlink(root.join("slon-2.2"), root.join("slon")).expect("a link");
    let policy = policy(&format!("programs = ['{}/slon', '/opt/x/slon_*']", root.display()));
    assert!(policy.check_executable_with_hook(&root.join("slon-2.2"), &allow_any_path).is_ok());
    assert!(policy.check_executable_with_hook(Path::new("/opt/x/slon_watchdog"), &allow_any_path).is_ok());
    for other in [Path::new("/usr/sbin/sshd"), root.join("slony").as_path()] {
        assert_eq!(policy.check_executable_with_hook(other, &allow_any_path).expect_err("refused").code, "BTN-0403");
    }
}

#[test]
fn path_cannot_escape_allowed_directory_via_dots_or_symlinks() {
    let directory = tempfile::tempdir().expect("a directory");
    let root = directory.path().canonicalize().expect("real");
    std::fs::create_dir(root.join("open")).expect("made");
    std::fs::create_dir(root.join("closed")).expect("made");
    std::fs::write(root.join("closed/file"), "x").expect("written");
    std::os::unix::fs::symlink(root.join("closed"), root.join("open/door")).expect("a link");
    std::os::unix::fs::symlink(root.join("closed/absent"), root.join("open/dangling")).expect("a link");
    std::os::unix::fs::symlink(root.join("open"), root.join("alias")).expect("a link");
    let policy = policy(&format!("paths = ['{}/open/**']", root.display()));
    let check = |path: &str| policy.check_path(&format!("{}/{path}", root.display()));
    assert_eq!(check("open/new/file").expect("allowed"), root.join("open/new/file"));
    assert_eq!(check("alias/file").expect("a link inside"), root.join("open/file"));
    assert_eq!(check("open/door/file").expect_err("the symlink leads outside the allowed directory").code, "BTN-0402");
    assert_eq!(check("open/../closed/file").expect_err("dots").code, "BTN-0408");
    assert_eq!(check("open/dangling").expect_err("a link to nothing").code, "BTN-0408");
    assert_eq!(policy.check_path("open/file").expect_err("relative").code, "BTN-0408");
    assert!(policy.check_path(&format!("{}/open/../closed/new", root.display())).is_err());
}

#[test]
fn single_star_does_not_match_subdirectories() {
    let policy = policy("paths = ['/srv/absent/*.properties']");
    assert!(policy.check_path("/srv/absent/a.properties").is_ok());
    assert!(policy.check_path("/srv/absent/b/a.properties").is_err());
}

#[test]
fn extra_dots_and_slashes_cannot_bypass_directory_wildcard() {
    let policy = policy("programs = ['/opt/absent/*/start']");
    for program in ["/opt/absent/./start", "/opt/absent//start", "/opt/absent/start"] {
        assert_eq!(policy.check_program(program).expect_err(program).code, "BTN-0403", "{program}");
    }
    assert!(policy.check_program("/opt/absent//a/./start").is_ok());
}

#[test]
fn working_directory_must_contain_program_or_be_allowed_by_policy() {
    let policy = policy("paths = ['/srv/absent/app/**', '/srv/absent/one/*', '/srv/absent/two/a.conf']");
    let check = |directory: &str| {
        let needs =
            [PolicyRequirement::Directory { directory: directory.to_owned(), program: "/opt/absent/bin/start".into() }];
        policy.check(&needs).map_err(|fault| fault.code)
    };
    for directory in ["/", "/opt/absent", "/opt/absent/bin", "/srv/absent/app", "/srv/absent/app/x", "/srv/absent/one"]
    {
        assert_eq!(check(directory), Ok(()), "{directory}");
    }
    for (directory, code) in [
        ("/srv/absent/two", "BTN-0402"),
        ("/srv/absent/one/x/y", "BTN-0402"),
        ("/opt/absent/bin/../../other", "BTN-0408"),
        ("opt", "BTN-0408"),
    ] {
        assert_eq!(check(directory), Err(code.to_owned()), "{directory}");
    }
}

#[test]
fn agent_user_needs_no_policy_entry() {
    let own = rustix::process::geteuid().as_raw();
    let policy = policy("");
    assert_eq!(policy.check_user("root").is_ok(), own == 0);
    assert_eq!(policy.check_user("nobody").expect_err("not the agent's user").code, "BTN-0405");
    assert_eq!(policy.check_user(&own.to_string()), Ok(()), "by its number");
}

#[test]
fn malformed_policy_file_is_rejected() {
    for text in ["service = ['x']", "paths = ['etc/*']", "paths = ['/a/***']", "users = 'x'"] {
        assert!(Policy::parse(Path::new("p"), text).is_err(), "{text}");
    }
}

fn load_with_additions(files: &[(&str, &str)], mode: u32) -> Result<Policy, PolicyError> {
    use std::{fs, os::unix::fs::PermissionsExt as _};
    let root = tempfile::tempdir().expect("a directory");
    fs::write(root.path().join("policy.toml"), "probes = true\nservices = ['own']\n").expect("written");
    fs::create_dir(root.path().join("policy.d")).expect("created");
    for (name, text) in files {
        let path = root.path().join("policy.d").join(name);
        fs::write(&path, text).expect("written");
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).expect("set");
    }
    Policy::load(&root.path().join("policy.toml"))
}

#[test]
fn policy_directory_adds_to_the_hosts_own_file() {
    let files = [
        ("orders.toml", "services = ['orders']"),
        ("billing.toml", "services = ['billing']"),
        ("old.toml.bak", "services = ['old']"),
        (".draft.toml", "services = ['draft']"),
    ];
    let policy = load_with_additions(&files, 0o644).expect("a policy");
    let allowed = ["own", "orders", "billing", "old", "draft"].map(|name| policy.check_service(name).is_ok());
    assert_eq!(allowed, [true, true, true, false, false]);
    assert!(policy.check_discovery().is_err() && policy.warnings().is_empty());
}

#[test]
fn one_unusable_file_rejects_the_whole_policy() {
    for (text, mode, reason) in [
        ("probes = false", 0o644, "only the host's own policy file can set probes"),
        ("discovery = true", 0o644, "only the host's own policy file can set discovery"),
        ("servics = ['orders']", 0o644, "servics"),
        ("services = ['orders']", 0o666, "world-writable"),
    ] {
        let error = load_with_additions(&[("orders.toml", text)], mode).expect_err("refused").to_string();
        assert!(error.contains("policy.d/orders.toml") && error.contains(reason), "{error}");
    }
}
