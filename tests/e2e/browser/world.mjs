// Test environment: three real coordinators, three agents, sample groups and `baton web`. Everything listens on
// loopback and stops with the test.

import { execFileSync, spawn } from "node:child_process";
import { chmodSync, mkdirSync, mkdtempSync, readFileSync, readdirSync, readlinkSync, realpathSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as pause } from "node:timers/promises";

const PROGRAMS =
  process.env.BATON_TEST_PROGRAMS ??
  resolve(import.meta.dirname ?? new URL(".", import.meta.url).pathname, "../../../target/debug");
const TIMEOUT_MS = 90_000;
const HOSTS = ["h1", "h2", "h3"];
export const MARKUP = "</title></text></svg><img src=x><script>window.said = 1</script>";

/// Polls until the callback returns a truthy value.
export async function until(what, ask) {
  const end = Date.now() + TIMEOUT_MS;
  for (let last; ; ) {
    try {
      const answer = await ask();
      if (answer) return answer;
    } catch (error) {
      last = error;
    }
    if (Date.now() > end) throw new Error(`timed out waiting for ${what}`, { cause: last });
    await pause(100);
  }
}

/// Returns the first truthy result of `find` over the lines of a program's output.
async function line(child, find) {
  for await (const text of createInterface({ input: child.stdout })) {
    const found = find(text);
    if (found) return found;
  }
  throw new Error("the process exited before printing the expected line");
}

function exportedEnvironment(text) {
  const variables = text.match(/^ {2}export (.+)$/)?.[1];
  return variables && { ...process.env, ...Object.fromEntries(variables.split(" ").map((pair) => pair.split("="))) };
}

export class World {
  static async start() {
    const world = new World();
    try {
      await world.build();
      return world;
    } catch (error) {
      await world.end();
      throw error;
    }
  }

  /// Runs a product's lab with `--web`, and returns the console's login URL.
  async startLab(name) {
    this.directory = realpathSync(mkdtempSync(join(tmpdir(), "baton-web-")));
    // PostgreSQL runs as another user.
    chmodSync(this.directory, 0o755);
    this.files = join(this.directory, "files");
    this.children = [];
    const { DISPLAY, WAYLAND_DISPLAY, ...headless } = process.env;
    const lab = this.spawn("baton-lab", [name, "--web", "--directory", this.directory], headless);
    return line(lab, (text) => {
      this.environment ??= exportedEnvironment(text);
      return text.match(/^http:\S+$/)?.[0];
    });
  }

  async build() {
    this.directory = realpathSync(mkdtempSync(join(tmpdir(), "baton-web-")));
    this.files = join(this.directory, "files");
    this.children = [];
    // A fake database endpoint that closes every connection.
    this.silent = createServer((socket) => socket.destroy());
    await new Promise((ready) => this.silent.listen(0, "127.0.0.1", ready));
    const lab = this.spawn("baton-lab", ["bare", "--agents", "3", "--directory", this.directory], process.env);
    this.environment = await line(lab, exportedEnvironment);
    // The lab uses the directory itself only if it is empty.
    mkdirSync(this.files);
    // SIGHUP would kill an agent that has not connected yet.
    await until("all agents to connect", () => {
      const hosts = this.json("hosts");
      return hosts.length === HOSTS.length && hosts.every((host) => host.reached_by.length === 3);
    });
    for (const host of HOSTS) {
      const folder = join(this.directory, "baton", host);
      writeFileSync(join(folder, "policy.toml"), `programs = ["/bin/sh"]\npaths = ["${this.files}/**"]\ndatabases = ["**"]\n`);
      process.kill(this.pid(host, "agent.toml"), "SIGHUP");
      await until("an agent that has read its policy", () => readFileSync(join(folder, "log"), "utf8").includes("SIGHUP"));
    }
    this.define();
  }

  spawn(program, words, environment) {
    const child = spawn(join(PROGRAMS, program), words, { env: environment, stdio: ["ignore", "pipe", "inherit"] });
    this.children.push(child);
    return child;
  }

  baton(...words) {
    return execFileSync(join(PROGRAMS, "baton"), words, { env: this.environment, stdio: ["ignore", "pipe", "ignore"] });
  }

  /// Runs `baton … -o json` and parses the output.
  json(...words) {
    return JSON.parse(this.baton(...words, "-o", "json"));
  }

  /// Returns a coordinator's listening ports, files other than its data, and configuration.
  surface(name) {
    const folder = join(this.directory, "baton", name), descriptors = `/proc/${this.pid(name, "coordinator.toml")}/fd`;
    const opened = readdirSync(descriptors).map((descriptor) => {
      try {
        return readlinkSync(join(descriptors, descriptor));
      } catch {
        return "closed meanwhile";
      }
    });
    // Columns: local address, remote address, state (0A is LISTEN), and six columns later the socket inode.
    const rows = readFileSync("/proc/net/tcp", "utf8").split("\n").map((row) => row.trim().split(/\s+/));
    const ports = rows.filter((row) => row[3] === "0A" && opened.includes(`socket:[${row[9]}]`)).map((row) => row[1]).sort();
    const configuration = readFileSync(join(folder, "coordinator.toml"), "utf8");
    return { ports, files: readdirSync(folder), identity: readdirSync(join(folder, "identity")), configuration };
  }

  /// Returns the PID of the named coordinator or agent.
  pid(name, file) {
    const own = join(this.directory, "baton", name, file);
    const runs = (pid) => {
      try {
        return readFileSync(`/proc/${pid}/cmdline`, "utf8").split("\0").includes(own);
      } catch {
        return false;
      }
    };
    const found = readdirSync("/proc").find((entry) => /^\d+$/.test(entry) && runs(entry));
    if (!found) throw new Error(`${name} is not running`);
    return Number(found);
  }

  /// Kills the leader. Returns its name, and a function that starts it again.
  killLeader() {
    const name = this.json("cluster", "members").leader, pid = this.pid(name, "coordinator.toml");
    const [program, ...words] = readFileSync(`/proc/${pid}/cmdline`, "utf8").split("\0").slice(0, -1);
    process.kill(pid, "SIGKILL");
    const restart = () => {
      this.children.push(spawn(program, words, { stdio: "ignore" }));
      return until(`${name} to rejoin`, () => this.json("hosts").every((host) => host.reached_by.length === 3));
    };
    return { name, restart };
  }

  write(name, text) {
    writeFileSync(join(this.files, name), text);
  }

  lines(name) {
    try {
      return readFileSync(join(this.files, name), "utf8").split("\n").length - 1;
    } catch {
      return 0;
    }
  }

  define() {
    this.write("proxy.sh", `echo once >> ${this.files}/tries
[ -e ${this.files}/mended ] && exit 0
echo '<script>window.said = 1</script>'
printf 'turned \\342\\200\\256around\\n'
echo 'proxy1: takes itself out of the load balancer
proxy1: the upstream of orders becomes orders-db2:5432
proxy1: the old configuration is kept in orders.conf.1
proxy1: tests the new one
'
echo 'nginx: [emerg] host not found in upstream "orders-db2" in /etc/nginx/conf.d/orders.conf:4' >&2
exit 1
`);
    this.write("failover.yaml", `runbook: failover
kind: forced
description: Move the orders although the west is lost
steps:
  - name: '${MARKUP}'
    on: proxy
    exec.run: { argv: [/bin/sh, -c, "sleep 1; echo stopped"], repeatable: true }
  - role.transfer: { because: the west is lost }
  - name: The proxies lead to the new database
    on: proxy
    exec.run: { argv: [/bin/sh, "${this.files}/proxy.sh"], repeatable: true }
  - name: An order can be placed
    on: proxy
    exec.run: { argv: [/bin/sh, -c, "echo placed"], repeatable: true }
`);
    this.write("loss.yaml", `runbook: failover
kind: forced
description: Move the invoices although the old side is lost
steps:
  - name: Force it
    on: new.database
    timeout: 10s
    mssql.ag.force_failover: { group: BILLING, connection: sql, accept_data_loss: "\${accepted_data_loss}" }
  - role.transfer: {}
`);
    this.write("tune.yaml", `runbook: tune
kind: maintenance
inputs:
  member: { type: member, required: true }
  mode: { type: choice, choices: [fast, safe], default: safe }
  verify: { type: boolean, default: true }
  workers: { type: integer, default: 2 }
  tables: { type: list, default: [calls] }
steps:
  - { name: Tune the server, on: proxy, exec.run: { argv: [/bin/sh, -c, "true"], repeatable: true } }
`);
    this.write("move.yaml", "runbook: switchover\ndescription: Move the calls to the other site\nsteps:\n  - role.transfer: {}\n");
    this.apply("orders", "shop orders", "stateless: true\nrunbooks: { failover: failover.yaml }\n");
    const sql = `{ kind: sqlserver, host: 127.0.0.1, port: ${this.silent.address().port}, database: master, user: baton }`;
    this.lossy = `connections: { sql: ${sql} }\nrunbooks: { failover: loss.yaml }\n`;
    this.apply("billing", "invoices, SQL Server", this.lossy);
    this.apply("voice", "Genesys Framework", "runbooks: { switchover: move.yaml, tune: tune.yaml }\n");
    for (const [name, what] of [["archive", MARKUP], ["payroll", "PostgreSQL"], ["portal", "customer portal"]]) {
      this.apply(name, what);
    }
  }

  /// Defines groups at the site north: "shop" needs "stock", and "legacy" cannot move. A start waits for the file "go".
  defineSite() {
    this.write("site.yaml", `runbook: switchover
steps:
  - name: Stop the service
    on: old.database
    exec.run: { argv: [/bin/sh, -c, "echo stop \${group.name} >> ${this.files}/order"], repeatable: true }
  - role.transfer: {}
  - name: Start the service
    on: new.database
    timeout: 5m
    exec.run: { argv: [/bin/sh, -c, "until [ -e ${this.files}/go ]; do sleep 0.1; done; echo start \${group.name} >> ${this.files}/order"], repeatable: true }
`);
    const runbooks = "runbooks: { switchover: site.yaml }\n";
    for (const [name, rest] of [["stock", runbooks], ["shop", `depends_on: [stock]\n${runbooks}`], ["legacy", ""]]) {
      this.apply(name, name, rest, ["north", "south"]);
    }
  }

  /// Defines a group of two sites and a proxy, or changes it.
  apply(name, description, rest = "", sites = ["west", "east"]) {
    this.write(`${name}.yaml`, `group: ${name}
description: ${description}
primary: db1
members:
  db1: { site: ${sites[0]}, hosts: { database: h1 } }
  db2: { site: ${sites[1]}, hosts: { database: h2 } }
roles: { proxy: h3 }
hosts:
${HOSTS.map((host) => `  ${host}: { address: 127.0.0.1 }\n`).join("")}${rest}`);
    this.json("apply", join(this.files, `${name}.yaml`), "--reason", "as it is");
  }

  /// Creates another operator identity and returns the environment variables that select it.
  operator(name) {
    const identity = join(this.directory, name), authority = join(this.directory, "baton", "ca");
    const words = ["ca", "operator", name, "--role", "operator", "--ca", authority, "--out", identity];
    execFileSync(join(PROGRAMS, "baton"), words, { stdio: ["ignore", "ignore", "inherit"] });
    return { BATON_IDENTITY: identity };
  }

  /// Starts `baton web` and returns the URL that it prints.
  async web(options = [], who = {}) {
    const child = this.spawn("baton", ["web", "--no-open", ...options], { ...this.environment, ...who });
    return line(child, (text) => text.match(/^http:\S+$/)?.[0]);
  }

  async end() {
    for (const child of (this.children ?? []).reverse()) {
      if (child.exitCode !== null || child.signalCode !== null) continue;
      const ended = new Promise((done) => child.once("exit", done));
      child.kill("SIGINT");
      const late = setTimeout(() => child.kill("SIGKILL"), 30_000);
      await ended;
      clearTimeout(late);
    }
    this.silent?.close();
    if (this.directory) rmSync(this.directory, { recursive: true, force: true });
  }
}
