# After a switchover that could not promote its target. The failover proves that the returning server has every commit.
runbook: return
prechecks:
  - name: Check that the new primary was never promoted
    on: old.database
    pg.state: { server: "${host.vars.local_server}", expect: "role == 'standby' || role == 'ended'" }
    refuse: "${old.name} accepts or has accepted writes: use switchover or failover"
steps:
  - name: Start the returning server as a standby
    on: new.database
    pg.start: { server: "${host.vars.local_server}", role: standby }
  - role.transfer: {}
  - name: Point the server that was not promoted to the primary
    on: old.database
    on_failure: continue
    pg.follow:
      server: ${host.vars.local_server}
      name: ${host.name}
      upstream: { host: "${new.database.address}", port: "${vars.port}", user: "${vars.replicator}", password: "${secret('replication')}" }
    register: followed
  - { when: followed != null, role.rejoined: { member: "${old.name}" } }
  - name: Read the state of both servers
    on: [new.database, old.database]
    on_failure: continue
    timeout: 5s
    replica.status: { server: "${host.vars.local_server}" }
  - name: Restore the synchronous standbys
    on: new.database
    on_failure: continue
    timeout: 30s
    replica.set_synchronous: { server: "${host.vars.local_server}" }
