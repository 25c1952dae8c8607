//! Tests the `your-product` sample by following its README.

use std::process::Command;

use baton_lab::processes::TestChildProcess;
use baton_system_tests::{CommandOutput, eventually};
use baton_test_kit::repository;

use crate::sample_group::{ExampleGroupFixture, PASSWORD, assert_exit};

fn redis(group: &ExampleGroupFixture, member: usize, command: &str) -> String {
    let mut client = Command::new("redis-cli");
    client.args(["-h", &group.address(member)]).args(command.split(' ')).env("REDISCLI_AUTH", PASSWORD);
    CommandOutput::of(client.output().expect("Redis is installed; tests/run does so")).stdout.trim().to_owned()
}

fn start_server(group: &ExampleGroupFixture, member: usize) -> TestChildProcess {
    let directory = group.world.path(&format!("redis{member}"));
    std::fs::create_dir_all(&directory).expect("a folder");
    let settings = format!(
        "bind {}\nrequirepass {PASSWORD}\nmasterauth {PASSWORD}\nappendonly yes\nrepl-diskless-sync-delay 0\n",
        group.address(member)
    );
    let configuration = group.world.write(&format!("redis{member}.conf"), &settings);
    // Create the `redis-server` symlink by hand, because installing the redis-server package would start a service on
    // this machine. On Debian, `redis-server` is only a symlink to `redis-check-rdb`.
    let program = directory.join("redis-server");
    if !program.exists() {
        std::os::unix::fs::symlink("/usr/bin/redis-check-rdb", &program).expect("a link");
    }
    let mut command = Command::new(program);
    command.arg(configuration).current_dir(directory);
    let server = group.start_server(member, command);
    eventually("Redis answers", || {
        Some(redis(group, member, "PING")).filter(|response| response == "PONG").ok_or_else(String::new)
    });
    server
}

mod long {
    use super::*;

    #[test]
    fn redis_failover_to_disconnected_replica_requires_accepting_data_loss() {
        let sample = repository::path("deploy/samples/your-product");
        let group = ExampleGroupFixture::start(sample, "shop", ["a", "b"], ["redis1", "redis2"]);
        let mut servers = [0, 1].map(|member| start_server(&group, member));
        redis(&group, 1, &format!("REPLICAOF {} 6379", group.address(0)));
        let saved = group.world.path("").display().to_string();
        let usual = [
            ("[/usr/bin/redis-cli", "[/usr/bin/redis-cli, -h, \"${host.address}\""),
            ("/var/backups/redis", saved.trim_end_matches('/')),
            ("lease: 15s", "lease: 60s"),
        ];
        let runbooks = ["switchover", "failover", "rejoin", "start"];

        // Edit the runbook so that the wait for the replica fails, after the primary has started to refuse writes. The
        // switchover must then roll back.
        group.apply(&runbooks, &[&usual[..], &[("size(lines) == 5", "size(lines) == 9"), ("30s", "1s")]].concat());
        group.wait_until_healthy();
        assert_exit(&group.switchover(), 1);
        assert_eq!(redis(&group, 0, "SET order first"), "OK");

        group.apply(&runbooks, &usual);
        assert_exit(&group.switchover(), 0);
        assert_eq!(redis(&group, 1, "GET order"), "first");
        group.wait_until_healthy();

        redis(&group, 0, "CONFIG SET masterauth wrong");
        redis(&group, 1, "CLIENT KILL TYPE replica");
        group.wait_for_assessment(0, "not_ready", "replication link");
        assert_exit(&group.switchover(), 5);
        assert_eq!(redis(&group, 1, "SET order the-only-copy"), "OK");

        servers[1].kill();
        group.failover().assert_refused("BTN-0170", &["--accept-data-loss"]);
        assert_exit(&group.failover_accepting_loss(), 0);
        servers[1] = start_server(&group, 1);
        for _ in 0..2 {
            assert_exit(&group.rejoin(1), 0);
        }
        assert_eq!(redis(&group, 1, "GET order"), "first");
        let saved = group.saved_files("before-rejoin-");
        assert!(saved.iter().any(|file| file.contains("the-only-copy")), "{} files", saved.len());
        group.wait_until_healthy();
    }
}
