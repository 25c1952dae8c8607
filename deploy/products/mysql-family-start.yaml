# The server is read-only after each start. This makes the primary accept writes again.
runbook: start
description: Make a restarted primary writable
inputs:
  emergency: { type: boolean, default: false, description: turn semi-synchronous replication off }
prechecks:
  - name: Check that the primary is up and is not a replica
    on: old.db
    mysql.state: { expect: replica == null }
    refuse: Start ${server_name} on ${old.name}. If it is up and no other server takes writes, let it apply its relay log, and run ${reset_replica} there
  # It would give their GTIDs to new transactions, which the replicas would then skip.
  - name: Check that the primary has lost no commit that a replica has
    on: old.db
    mysql.state: { servers: "${all_addresses}", expect: "!has_lost_commits" }
    refuse: >-
      Let that replica apply its relay log, run "baton failover ${group.name} --accept-data-loss", and then rejoin ${old.name}.
      If the replica cannot, stop its server, start ${old.name}, and give the replica a new copy. Set sync-binlog=1 on all servers
steps:
  - { name: Make the primary writable, on: old.db, mysql.start: { semi_sync: "${sampled_semi_sync}", asynchronous: "${input.emergency}" } }
  - hook: after_promote
