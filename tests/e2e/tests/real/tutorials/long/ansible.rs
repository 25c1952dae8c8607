//! Follows `docs/how-to/ansible.md` with the real packages, over SSH.

use std::{env, fs, os::unix::fs::symlink, path::PathBuf, thread};

use anyhow::{Context as _, Result, ensure};
use baton_system_tests::code_blocks::read_code_blocks;
use baton_test_kit::poll::poll_until;

use crate::tutorials::{
    postgresql::{
        PAGE as TUTORIAL, allow_remote_writes, follow_sections, group_file, install_postgresql, query,
        wait_until_protected,
    },
    site::{DATABASE_HOSTS, PASSWORD, SPARE_HOST, TIMEOUT, TutorialSite, address_of},
};

const PAGE: &str = "how-to/ansible.md";
const PLAY: &str = "ansible-playbook -i inventory.yaml baton.failover.site";
const ANSIBLE_SETTINGS: &str = "[defaults]\nremote_user = root\n[ssh_connection]\npipelining = true
ssh_args = -F none -i key -o UserKnownHostsFile=known_hosts -o StrictHostKeyChecking=accept-new -o ControlMaster=auto -o ControlPersist=5m\n";
/// The watchdog device belongs to the real machine.
const NO_WATCHDOG: &str = "    baton_agent_settings: { watchdog.mode: 'off' }\n";
const RECEIVER: &str = "import http.server
class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        print(self.rfile.read(int(self.headers['content-length'])), flush=True)
        self.send_response(204)
        self.end_headers()
http.server.HTTPServer(('', 8080), Receiver).serve_forever()
";

/// The directory with the Debian packages of `current` or `released`.
fn packages(version: &str) -> Result<PathBuf> {
    Ok(PathBuf::from(env::var_os("BATON_PACKAGES").context("BATON_PACKAGES is not set")?).join(version))
}

fn edit(site: &TutorialSite, file: &str, from: &str, to: &str) -> Result<()> {
    let text = fs::read_to_string(site.path(file))?;
    ensure!(text.contains(from), "no {from:?} in {file}");
    Ok(fs::write(site.path(file), text.replace(from, to))?)
}

/// Sets up SSH, a replicating pair, a webhook's receiver and the files that the page assumes.
fn prepare(site: &TutorialSite) -> Result<()> {
    site.run("ssh-keygen -q -t ed25519 -N '' -f key")?;
    for (name, host) in &site.hosts {
        host.write("/root/.ssh/authorized_keys", &fs::read_to_string(site.path("key.pub"))?)?;
        site.run_on(
            name,
            "ssh-keygen -A && install -d /run/sshd && systemd-run /usr/sbin/sshd -D -o UsePAM=no -o StrictModes=no",
        )?;
    }
    follow_sections(site, &[1])?;
    query(site, "db1", "CREATE TABLE writes (id serial)")?;
    allow_remote_writes(site)?;
    let notifications = "notices: test\nchannels: { chat: { webhook: \"${secret('webhook')}\" } }\n";
    for (name, text) in [
        ("ansible.cfg", ANSIBLE_SETTINGS),
        ("receiver.py", RECEIVER),
        ("notices.yaml", notifications),
        ("orders.yaml", &group_file()),
    ] {
        fs::write(site.path(name), text)?;
    }
    site.run("setsid python3 receiver.py > received 2> /dev/null &")?;
    symlink(packages("current")?, site.path("packages"))?;
    site.run("dpkg-deb --extract packages/baton_*.deb .installed").map(drop)
}

/// Follows the page, and returns what its commands print.
fn follow_page(site: &TutorialSite) -> Result<String> {
    let [inventory, commands] = &read_code_blocks(PAGE)[..] else { anyhow::bail!("the page has changed") };
    let receiver = format!("http://{}:8080/", address_of("workstation"));
    fs::write(
        site.path("inventory.yaml"),
        inventory.text.replace("https://chat.example.org/hook", &receiver) + NO_WATCHDOG,
    )?;
    commands.commands().iter().map(|line| site.run(&line.replace("/usr/share", ".installed/usr/share"))).collect()
}

fn assert_unchanged(site: &TutorialSite, options: &str) -> Result<()> {
    let output = site.run(&format!("{PLAY} {options}"))?;
    let mut summaries = output.lines().filter(|line| line.contains(" changed=")).peekable();
    ensure!(
        summaries.peek().is_some() && summaries.all(|line| line.contains(" changed=0 ")),
        "the play changed something"
    );
    Ok(())
}

/// Runs `work` while a client writes. Every write must succeed.
fn under_writer(site: &TutorialSite, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let server = format!(
        "host=db1,db2 port=5433 dbname=postgres user=replicator password={PASSWORD} target_session_attrs=read-write"
    );
    let script = format!(
        "while [ ! -e stop ]; do psql -X '{server}' -c 'INSERT INTO writes DEFAULT VALUES'; sleep 0.2; done; rm stop"
    );
    thread::scope(|scope| {
        let writer = scope.spawn(|| site.try_run(&script));
        let result = work();
        fs::write(site.path("stop"), "")?;
        let output = writer.join().expect("the writer does not panic")?;
        result?;
        println!("{} writes", output.stdout.lines().count());
        ensure!(output.code == 0 && !output.stdout.is_empty(), "a write failed: {}", output.stderr);
        Ok(())
    })
}

/// The other pages' commands find the cluster without `--config`.
fn use_generated_config(site: &TutorialSite) -> Result<()> {
    site.run("mkdir -p .config/baton && cp -r config.toml operator-ansible .config/baton/").map(drop)
}

fn add_host(site: &TutorialSite) -> Result<()> {
    install_postgresql(site, SPARE_HOST)?;
    for block in read_code_blocks(TUTORIAL)
        .iter()
        .filter(|block| block.section.starts_with("1.") && block.machines().contains(&"db2"))
    {
        site.run_on(SPARE_HOST, &block.text.replace("application_name=db2", "application_name=db3"))?;
    }
    edit(site, "inventory.yaml", "{ db1: , db2: }", "{ db1: , db2: , db3: }")?;
    edit(
        site,
        "orders.yaml",
        "\nhosts:\n",
        &format!(
            "\n  db3: {{ hosts: {{ database: db3 }} }}\nhosts:\n  db3: {{ address: {} }}\n",
            address_of(SPARE_HOST)
        ),
    )?;
    site.run(PLAY)?;
    wait_until_protected(site, "db1", 2)
}

/// Mistakes in the inventory must stop the play, and leave the hosts as they were.
fn check_refusals(site: &TutorialSite) -> Result<()> {
    // An address that no host has.
    let settings = format!("{NO_WATCHDOG}    baton_coordinator_settings: {{ http.listen: '192.0.2.1:7410' }}\n");
    for (from, to, refusal) in [
        ("baton_files:", "baton_file:", "Unknown variables: baton_file"),
        ("{ db1: , db2: , db3: }", "{ db1: , db2: }", "Add db3 to baton_agents"),
        (NO_WATCHDOG, &settings, "did not keep running after its restart"),
    ] {
        edit(site, "inventory.yaml", from, to)?;
        let output = site.try_run(PLAY)?;
        ensure!(output.code != 0 && output.stdout.contains(refusal), "{}{}", output.stdout, output.stderr);
        edit(site, "inventory.yaml", to, from)?;
    }
    for host in ["db1", "db2", "witness"] {
        ensure!(!site.run_on(host, "cat /etc/baton/coordinator.toml")?.contains("192.0.2.1"), "{host}");
    }
    Ok(())
}

fn runs_installed_program(site: &TutorialSite, host: &str, service: &str) -> bool {
    site.run_on(host, &format!("test /proc/$(systemctl show -p MainPID --value {service})/exe -ef /usr/bin/{service}"))
        .is_ok()
}

#[test]
#[ignore = "needs Ansible, sshd and the packages: tests/long fleet"]
fn playbook_protects_bare_hosts_and_adds_another() {
    TutorialSite::run_on_bare_hosts(|site| {
        prepare(site)?;
        ensure!(!follow_page(site)?.contains(PASSWORD), "the play has printed a secret");
        use_generated_config(site)?;
        wait_until_protected(site, "db1", 1)?;
        site.run("baton notifications test chat")?;
        ensure!(fs::read_to_string(site.path("received"))?.matches("test of channel chat").count() == 3);
        assert_unchanged(site, "")?;
        assert_unchanged(site, "--check --diff")?;
        under_writer(site, || add_host(site))?;

        let keys =
            site.run("grep -rl 'BEGIN.* PRIVATE KEY' --exclude-dir=.installed --exclude-dir=.config . | sort")?;
        ensure!(keys == "./ca/ca-key.pem\n./key\n./operator-ansible/key.pem\n", "the control machine has: {keys}");
        ensure!(site.run_on("db1", "ls /etc/baton/policy.d")? == "orders.toml");
        site.run("baton switchover orders --to db3 --yes")?;
        wait_until_protected(site, SPARE_HOST, 2)?;
        site.check_agent_logs()?;
        check_refusals(site)?;
        wait_until_protected(site, SPARE_HOST, 2)
    });
}

/// Sets up the released packages as their tutorial does, with a lease and automatic failover.
fn install_release(site: &TutorialSite) -> Result<()> {
    let released = packages("released")?.display().to_string();
    site.run(&format!("dpkg-deb --extract {released}/baton_*.deb .released"))?;
    let baton = ".released/usr/bin/baton";
    site.run(&format!("{baton} cluster init db1 db2 witness --agents db1,db2"))?;
    edit(site, "orders.yaml", "postgresql@3", "postgresql@2")?;
    site.run(&format!("{baton} policy orders.yaml --to policy"))?;
    for name in ["db1", "db2", "witness"] {
        let script = fs::read_to_string(site.path(&format!("setup/{name}.sh")))?;
        // The block that the inventory asks for.
        let block = "# BEGIN ANSIBLE MANAGED BLOCK\nwatchdog.mode = \"off\"\n# END ANSIBLE MANAGED BLOCK\n";
        let agent = "# Written by baton cluster init. The sample agent.toml";
        site.hosts[name].write("/root/setup.sh", &script.replace(agent, &format!("{block}{agent}")))?;
        let services = if name == "witness" { "coordinator" } else { "*" };
        site.run_on(name, &format!("dpkg --install {released}/baton-{services}_*.deb && sh /root/setup.sh"))?;
    }
    for name in DATABASE_HOSTS {
        site.hosts[name]
            .write("/etc/baton/policy.toml", &fs::read_to_string(site.path(&format!("policy/{name}.toml")))?)?;
        site.run_on(
            name,
            "install -m 0600 /dev/stdin /etc/baton/secrets/replication && systemctl restart baton-agent",
        )?;
    }
    site.run(&format!("{baton} apply orders.yaml --reason test"))?;
    poll_until(TIMEOUT, "synchronous replication", || {
        ensure!(!query(site, "db1", "SHOW synchronous_standby_names")?.is_empty());
        Ok(())
    })
}

#[test]
#[ignore = "needs Ansible, sshd and the packages: tests/long fleet"]
fn playbook_upgrades_a_release_without_stopping_the_primary() {
    TutorialSite::run_on_bare_hosts(|site| {
        prepare(site)?;
        install_release(site)?;
        under_writer(site, || follow_page(site).map(drop))?;
        ensure!(["db1", "db2", "witness"].iter().all(|host| runs_installed_program(site, host, "baton-coordinator")));
        ensure!(DATABASE_HOSTS.iter().all(|host| runs_installed_program(site, host, "baton-agent")));
        wait_until_protected(site, "db1", 1)?;

        site.run("baton switchover orders --yes")?;
        wait_until_protected(site, "db2", 1)?;
        assert_unchanged(site, "")
    });
}
