# The runbooks read no facts and have no inputs.
variants:
  # Every optional setting of the group.
  - both:
      hosts: { mon1: { address: 10.3.0.11 }, mon2: { address: 10.3.0.12 } }
      vars:
        home: secondary
        dsa: false
        shared_agents: false
        managers: { components: systemd, sync: sysv }
        ports: { daemon: 35168, rest: 2443, agent: 35268, activemq: 61617, repository: 5433 }
        repository: { database: dmdb, user: dmowner, sslmode: verify-full, ca_file: /etc/ssl/dm-ca.pem }
        replication: { subscription: dm_sub, slot: dm_slot, publication: dm_pub, behind_max: 1024 }
        brokers: [mq1.example.com, mq2.example.com]
        settings: { daemon: /opt/dm/daemon.properties, agent: /opt/dm/agent.properties }
        monitors: [mon1, mon2]
        jobs: { argv: [/opt/dm/list-jobs], expect: "output == ''" }
        programs: { pg_dump: /opt/pg/pg_dump, pg_restore: /opt/pg/pg_restore }
        copies: /srv/copies
        daemon_properties: /opt/dm/cluster.properties
      automatic: { to: primary }
    short:
      vars: { replication: { user: dmadmin, ignore_tables: [public.scratch] } }
    plain:
      connections:
        repository: { port: 5433, database: dmdb, user: dmowner, ca_file: /etc/ssl/dm-ca.pem }
        replication: { port: 5433, database: dmdb, user: dmadmin, ca_file: /etc/ssl/dm-ca.pem }
      components: { dsa: null, agents: { exclusive: true } }
      samples: { replication: { action: { pg.logical.state: { ignore_tables: [public.scratch] } } } }
  # Every setting of a host, and one connection for all queries.
  - both:
      vars: { daemon_properties: /opt/dm/cluster.properties, replication: { connection: repository } }
    short:
      hosts:
        dm1: { vars: { local_copies: /srv/dm1, local_daemon_properties: /opt/dm1/cluster.properties, local_daemon_settings: /opt/dm1/daemon.properties } }
        dmb2: { vars: { local_agent_settings: /opt/dmb2/agent.properties } }
    plain:
      hosts:
        dm1: { vars: { copies: /srv/dm1, daemon_properties: /opt/dm1/cluster.properties, settings: /opt/dm1/daemon.properties } }
        dmb2: { vars: { settings: /opt/dmb2/agent.properties } }
  # No logical replication, no DSA service and no broker check.
  - both:
      vars: { brokers: [], services: { dsa: null } }
    short:
      # Without vars.replication, the plain runbooks default to these values.
      vars: { replication: { subscription: "", slot: "", publication: "", connection: repository, behind_max: 0 } }
    plain:
      vars: { dsa: false, replication: null }
      components: { dsa: null }
      samples: null
