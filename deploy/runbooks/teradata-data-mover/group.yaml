# Teradata Data Mover on primary and secondary servers, with automatic failover. Copy it, put in your names, then:
#   baton check group.yaml
#   baton apply group.yaml --reason "first definition"
#   baton run dm configure --reason "first start"
# It fails over by itself only when you write so: see automatic, below.
group: dm
description: Teradata Data Mover
product: teradata-data-mover
primary: primary
members:
  primary:
    site: east
    hosts: { daemon: dm1, rest: dm1, repository: dm1, activemq: dm1, agent: [dma1, dma2, dma3] }
  secondary:
    site: west
    hosts: { daemon: dm2, rest: dm2, repository: dm2, activemq: dm2, agent: [dmb1, dmb2, dmb3] }
hosts:
  dm1: { address: 10.1.0.11 }
  dma1: { address: 10.1.0.21 }
  dma2: { address: 10.1.0.22 }
  dma3: { address: 10.1.0.23 }
  dm2: { address: 10.2.0.11 }
  dmb1: { address: 10.2.0.21 }
  dmb2: { address: 10.2.0.22 }
  dmb3: { address: 10.2.0.23 }
vars:
  # The member of the original active state: where switchback goes.
  home: primary
  # Whether the bundled DSA is used.
  dsa: true
  # Whether agents of both sides work for whichever daemon is active, as the vendor sets them up. If not, write false, and
  # "exclusive: true" to the component agents, below.
  shared_agents: true
  # Both brokers, as broker.url of daemon and agents names them, and where these settings are.
  brokers: [dm1, dm2]
  settings: { daemon: /etc/opt/teradata/datamover/daemon.properties, agent: /etc/opt/teradata/datamover/agent.properties }
  # The servers from which dmcluster's own monitor would watch, if they have one of Baton's agents: list them under hosts too.
  monitors: []
  # A program on the daemon's host that says what runs, and what it says where nothing does. Without it nobody looks for running jobs
  # before a planned stop. Data Mover lists them at https://localhost:1443/datamover/executingJobs, for example to
  #   [/usr/bin/curl, --silent, --fail, --insecure, --header, "Accept: application/vnd.com.teradata.datamover-v1.0+json", URL]
  jobs: { argv: [], expect: "" }
  # Each service as its host's service manager knows it. sync is the service that watches the synchronization of the repositories, and
  # runs on the active side alone.
  services: { daemon: dmdaemon, rest: dmrest, agent: dmagent, activemq: activemq, dsa: dsc, sync: dmsync }
  # PostgreSQL's logical replication between the repositories, which dmcluster has set up. The secondary one knows the names:
  #   select subname, subslotname, subpublications from pg_subscription
  # behind_max: bytes of log that it may lack for a failover to begin without a person.
  replication: { connection: replication, subscription: datamover_sub, slot: datamover_sub, publication: datamover_pub, behind_max: 33554432 }
  # How services are started, stopped and asked: "auto" is the host's service manager (the "manager" of service.start in
  # docs/actions.md).
  managers: { components: auto, sync: auto }
  ports: { daemon: 25168, rest: 1443, agent: 25268, activemq: 61616, repository: 5432 }
  # The repository's database and its owner; switchback copies it with these programs, into this directory of the repository's host.
  repository: { database: datamover, user: datamover, sslmode: verify-ca, ca_file: /etc/baton/repository-ca.pem }
  programs: { pg_dump: /usr/bin/pg_dump, pg_restore: /usr/bin/pg_restore }
  copies: /var/lib/baton/data-mover
connections:
  repository: { host: "${host.address}", port: 5432, database: datamover, user: datamover, password: "${secret('data-mover-repository')}", tls: verify, ca_file: /etc/baton/repository-ca.pem }
  # Who may switch replication: the owner of subscription and publication, mostly the superuser.
  replication: { host: "${host.address}", port: 5432, database: datamover, user: postgres, password: "${secret('data-mover-replication')}", tls: verify, ca_file: /etc/baton/repository-ca.pem }
# What is watched. Exclusive: must not run on the side that is not active; the agent there stops it, also by hand started, also
# without a network. The repository runs on both sides and is not exclusive.
components:
  daemon:
    on: daemon
    probe: { service: { name: "${vars.services.daemon}", manager: "${vars.managers.components}" } }
    exclusive: true
  rest:
    on: rest
    probe: { tcp: { host: "${host.address}", port: "${vars.ports.rest}" } }
    exclusive: true
    stop: { service.stop: { name: "${vars.services.rest}", manager: "${vars.managers.components}" } }
  repository:
    on: repository
    probe: { sql: { connection: repository, sql: select 1 as one, expect: "rows[0].one == 1" } }
  activemq:
    on: activemq
    probe: { tcp: { host: "${host.address}", port: "${vars.ports.activemq}" } }
    exclusive: true
    stop: { service.stop: { name: "${vars.services.activemq}", manager: "${vars.managers.components}" } }
  agents:
    on: agent
    probe: { service: { name: "${vars.services.agent}", manager: "${vars.managers.components}" } }
  # Take it out where vars.dsa is false.
  dsa:
    on: daemon
    probe: { service: { name: "${vars.services.dsa}", manager: "${vars.managers.components}" } }
    exclusive: true
  sync:
    on: repository
    probe: { service: { name: "${vars.services.sync}", manager: "${vars.managers.sync}" } }
    exclusive: true
    # The vendor's procedure leaves it off after a failover.
    alert_when: group.primary == vars.home
# Baton does not fail over by itself unless this sample shows that the secondary repository is ready.
samples:
  replication:
    on: repository
    every: 10s
    action:
      pg.logical.state:
        connection: "${vars.replication.connection}"
        publication: "${vars.replication.publication}"
        subscription: "${vars.replication.subscription}"
        slot: "${vars.replication.slot}"
        # Tables that are left out of the publication on purpose, as schema.table. Any other makes the secondary not ready.
        ignore_tables: []
runbooks:
  configure: configure.yaml
  failover: failover.yaml
  switchback: switchback.yaml
# The vendor's condition: one of the main components, or all agents. "observe" records what it would have done, and does nothing.
# Write "on" after a day on which "baton status dm" showed every component as healthy and judged nothing: a probe that asks the wrong
# port or page finds a dead service where all is well.
automatic:
  mode: observe
  any: [daemon, rest, repository, activemq]
  all: [agents]
  for: 30s
  grace: 1m
  cooldown: 10m
  runbook: failover
  to: secondary
lease: { lasts: 15s, stop_within: 15s }
