# Teradata Data Mover: its services, the daemon's settings, and how the repository is replicated.
databases: [repository]
services:
  daemon: [vars.services.daemon, vars.services.dsa]
  rest: [vars.services.rest]
  agent: [vars.services.agent]
  activemq: [vars.services.activemq]
  repository: [vars.services.sync]
questions:
  - name: settings of the daemon
    on: [daemon]
    # Without comments and empty lines. Older group files call the path daemon_properties.
    ask:
      exec.check:
        argv: [/bin/grep, -vE, "^[[:space:]]*([#!]|$)", "${has(vars.settings) ? vars.settings.daemon : vars.daemon_properties}"]
    good:
      - that: found.output.contains('broker.url')
        else: "the daemon's settings have no broker.url: after a failover its agents would connect to the failed broker"
  - name: server
    for: postgres
    ask:
      sql.query:
        connection: "${item}"
        sql: >-
          SELECT name::text, setting::text FROM pg_settings
          WHERE name IN ('server_version', 'wal_level', 'max_replication_slots', 'ssl', 'password_encryption') ORDER BY 1
  - name: subscriptions
    for: postgres
    ask:
      sql.query:
        connection: "${item}"
        sql: >-
          SELECT subname::text, pid, received_lsn::text, last_msg_receipt_time::text, latest_end_time::text
          FROM pg_stat_subscription
  - name: publications
    for: postgres
    ask:
      sql.query:
        connection: "${item}"
        sql: SELECT pubname::text, puballtables, pubinsert, pubupdate, pubdelete FROM pg_publication
