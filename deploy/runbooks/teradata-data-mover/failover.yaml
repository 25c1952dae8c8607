# Teradata Data Mover, "Failover Process" (20.01): the active daemon, REST service, repository, ActiveMQ, or all agents
# are unavailable.
# Baton starts it automatically (see "automatic" in the group). To start it manually: baton failover GROUP --reason "…".
# It has no prompts.
# Unreachable servers are skipped: their agents stop exclusive components when the lease expires, and the role moves
# only after that. Unreplicated data stays in the old repository, and switchback saves it.
runbook: failover
description: Stop Data Mover on the primary servers and start it on the secondary ones
kind: forced
vars:
  # Optional file in which the epoch is recorded for the site's own use. Data Mover does not read it.
  daemon_properties: ""
  # Logical replication from the active repository to the standby. Without it, the group uses only its sync service.
  replication: { connection: repository, subscription: "", slot: "", publication: "", behind_max: 0 }
prechecks:
  # Accepting data loss overrides the readiness check of the secondary repository. In these two states it could not
  # serve at all.
  - name: Check that the secondary repository is running
    when: accepted_data_loss
    on: new.repository
    unreachable: skip
    sql.query: { connection: repository, sql: select 1 as one, expect: "rows[0].one == 1", wait: true }
    timeout: 1m
    refuse: The repository on ${new.repository.name} does not respond. Start it first, or restart it if it hangs
    guard: repository
  - name: Check that no lock blocks the subscription
    when: vars.replication.subscription != '' && accepted_data_loss
    on: new.repository
    unreachable: skip
    sql.query:
      connection: "${vars.replication.connection}"
      sql: select unnest(pg_blocking_pids(pid)) as blocking_pid from pg_stat_subscription where subname = $1
      params: ["${vars.replication.subscription}"]
      expect: size(rows) == 0
      wait: true
    timeout: 1m
    refuse: >-
      End the session that holds the lock on ${new.repository.name} first:
      select pg_terminate_backend(unnest(pg_blocking_pids(pid))) from pg_stat_subscription
    guard: lock
  # Do not stop the primary side if the secondary cannot start.
  - name: Check that the repository responds on the secondary server
    on: new.repository
    sql.query: { connection: repository, sql: select 1 as one, expect: "rows[0].one == 1", wait: true }
    timeout: 1m
  - name: Check that Baton may disable the subscription
    when: vars.replication.subscription != ''
    on: new.repository
    sql.query:
      connection: "${vars.replication.connection}"
      sql: >-
        select pg_has_role(subowner, 'USAGE') as allowed from pg_subscription
        where subname = $1 and subdbid = (select oid from pg_database where datname = current_database())
      params: ["${vars.replication.subscription}"]
      expect: rows.all(row, row.allowed)
  # The group's replication sample decides whether the secondary repository is ready. The remaining prechecks detect
  # less, and are the only protection for a group without that sample.
  - name: Check that the subscription is enabled and its initial copy is complete
    when: vars.replication.subscription != '' && !accepted_data_loss
    on: new.repository
    sql.query:
      connection: "${vars.replication.connection}"
      sql: >-
        select subenabled as enabled,
        (select count(*) from pg_subscription_rel where srsubid = one.oid and srsubstate <> 'r') as copying
        from pg_subscription one where subname = $1 and subdbid = (select oid from pg_database where datname = current_database())
      params: ["${vars.replication.subscription}"]
      expect: size(rows) == 1 && rows[0].enabled && rows[0].copying == 0
  - name: Read the replication lag, if the primary repository responds
    when: vars.replication.subscription != ''
    on: old.repository
    unreachable: skip
    on_failure: continue
    timeout: 10s
    sql.query:
      connection: "${vars.replication.connection}"
      sql: >-
        select coalesce(max(pg_wal_lsn_diff(pg_current_wal_lsn(), confirmed_flush_lsn)), -1)::bigint as behind,
        coalesce(bool_or(active), false) as active from pg_replication_slots where slot_name = $1
      params: ["${vars.replication.slot}"]
    register: unsent
  - name: Check that the replication lag is at most behind_max
    when: unsent != null && !accepted_data_loss
    on: new.repository
    sql.query:
      connection: repository
      sql: select $1::bigint as behind
      params: ["${unsent.rows[0].behind}"]
      expect: rows[0].behind >= 0 && rows[0].behind <= ${vars.replication.behind_max}
steps:
  # An abort undoes steps in reverse order, so each service starts after its dependencies.
  - together:
      - name: Stop the REST service on the primary server
        on: old.rest
        unreachable: skip
        timeout: 1m
        retry: { attempts: 3, delay: 1s }
        service.stop: { name: "${vars.services.rest}", manager: "${vars.managers.components}" }
        undo: { service.start: { name: "${vars.services.rest}", manager: "${vars.managers.components}" } }
      - name: Stop the Data Mover daemon on the primary server
        on: old.daemon
        unreachable: skip
        timeout: 1m
        retry: { attempts: 3, delay: 1s }
        service.stop: { name: "${vars.services.daemon}", manager: "${vars.managers.components}" }
        undo: { service.start: { name: "${vars.services.daemon}", manager: "${vars.managers.components}" } }
      - name: Stop the agents on the primary servers
        on: old.agent
        unreachable: skip
        timeout: 1m
        retry: { attempts: 3, delay: 1s }
        service.stop: { name: "${vars.services.agent}", manager: "${vars.managers.components}" }
        undo: { service.start: { name: "${vars.services.agent}", manager: "${vars.managers.components}" } }
      - name: Stop the bundled DSA on the primary server
        when: vars.dsa
        on: old.daemon
        unreachable: skip
        timeout: 1m
        retry: { attempts: 3, delay: 1s }
        service.stop: { name: "${vars.services.dsa}", manager: "${vars.managers.components}" }
        undo: { service.start: { name: "${vars.services.dsa}", manager: "${vars.managers.components}" } }
      - name: Stop ActiveMQ on the primary server
        on: old.activemq
        unreachable: skip
        timeout: 1m
        retry: { attempts: 3, delay: 1s }
        service.stop: { name: "${vars.services.activemq}", manager: "${vars.managers.components}" }
        undo: { service.start: { name: "${vars.services.activemq}", manager: "${vars.managers.components}" } }
  # Minimises data loss. If no subscriber is connected, there is nothing to wait for.
  - name: Wait for the secondary repository to apply the remaining changes
    when: unsent != null && unsent.rows[0].active
    on: old.repository
    unreachable: skip
    on_failure: continue
    timeout: 10s
    sql.query:
      connection: "${vars.replication.connection}"
      sql: select pg_wal_lsn_diff(pg_current_wal_lsn(), confirmed_flush_lsn)::bigint as behind from pg_replication_slots where slot_name = $1
      params: ["${vars.replication.slot}"]
      expect: size(rows) == 1 && rows[0].behind <= 0
      wait: true
  # From here on, changes in the old repository must not be replicated to the new one.
  - together:
      - name: Stop the synchronization service
        on: old.repository
        unreachable: skip
        timeout: 1m
        retry: { attempts: 3, delay: 1s }
        service.stop: { name: "${vars.services.sync}", manager: "${vars.managers.sync}" }
        undo: { service.start: { name: "${vars.services.sync}", manager: "${vars.managers.sync}" } }
      - name: Disable the secondary repository's subscription
        when: vars.replication.subscription != ''
        on: new.repository
        retry: { attempts: 3, delay: 1s }
        sql.exec:
          connection: "${vars.replication.connection}"
          statements: [{ sql: 'alter subscription "${vars.replication.subscription}" disable' }]
          unless: { sql: select not exists (select 1 from pg_subscription where subname = $1 and subenabled), params: ["${vars.replication.subscription}"] }
        undo:
          sql.exec:
            connection: "${vars.replication.connection}"
            statements: [{ sql: 'alter subscription "${vars.replication.subscription}" enable' }]
            unless: { sql: select not exists (select 1 from pg_subscription where subname = $1 and not subenabled), params: ["${vars.replication.subscription}"] }
  # A disabled subscription still finishes the transaction that it is applying, which may add keys.
  - name: Wait for the apply worker to exit
    when: vars.replication.subscription != ''
    on: new.repository
    on_failure: continue
    timeout: 10s
    sql.query:
      connection: "${vars.replication.connection}"
      sql: select pid from pg_stat_subscription where subname = $1 and pid is not null
      params: ["${vars.replication.subscription}"]
      expect: size(rows) == 0
      wait: true
  # Logical replication does not carry sequences, so the first insert would reuse a key. This moves each sequence to the last key of
  # every numeric column that owns it or uses it as its default, and never backwards.
  - name: Advance the sequences of the secondary repository past the existing keys
    when: vars.replication.subscription != ''
    on: new.repository
    timeout: 10m
    retry: { attempts: 3, delay: 1s }
    sql.exec:
      connection: "${vars.replication.connection}"
      statements:
        - sql: >-
            do $do$ declare used record; begin
            for used in select seqrelid::regclass as seq, seqincrement > 0 as ascends, seqmin, seqmax, attrelid::regclass as rel, attname
            from (select objid, refobjid, refobjsubid from pg_depend
            where classid = 'pg_class'::regclass and refclassid = 'pg_class'::regclass and deptype in ('a', 'i')
            union select refobjid, adrelid, adnum from pg_depend join pg_attrdef d on d.oid = objid
            where classid = 'pg_attrdef'::regclass and refclassid = 'pg_class'::regclass) link (seq, rel, col)
            join pg_sequence on seqrelid = link.seq join pg_class c on c.oid = link.rel
            join pg_attribute on attrelid = link.rel and attnum = link.col join pg_type t on t.oid = atttypid
            where relkind in ('r', 'p') and relpersistence <> 't'
            and coalesce(nullif(typbasetype, 0), t.oid) = any ('{int2,int4,int8,numeric}'::regtype[]) loop
            execute format('select setval(%s, last_key) from (select %s(%I)::bigint as last_key from %s where %I between %s and %s) keys,
            %s where last_key %s last_value', used.seq::oid, case when used.ascends then 'max' else 'min' end, used.attname, used.rel,
            used.attname, used.seqmin, used.seqmax, used.seq, case when used.ascends then '>=' else '<=' end);
            end loop; end $do$
      repeatable: true
  - name: Record that the primary server is standby
    when: vars.daemon_properties != ''
    on: old.daemon
    unreachable: skip
    file.properties:
      path: "${has(host.vars.daemon_properties) ? host.vars.daemon_properties : vars.daemon_properties}"
      set: { cluster.mode: standby }
    undo:
      file.restore: { path: "${has(host.vars.daemon_properties) ? host.vars.daemon_properties : vars.daemon_properties}" }

  # In a group with a lease, this waits until the old side has released the lease or it has expired.
  - role.transfer:
      detach_old: true
      because: >-
        failed over from ${old.name}: repositories are no longer synchronized until switchback${vars.dsa ? ', and DSA jobs fail until
        the client handlers of source and target systems have the broker ' + new.activemq.name : ''}

  # The epoch created by the role transfer.
  - name: Record the epoch and that the secondary server is active
    when: vars.daemon_properties != ''
    on: new.daemon
    file.properties:
      path: "${has(host.vars.daemon_properties) ? host.vars.daemon_properties : vars.daemon_properties}"
      set: { cluster.mode: active, cluster.epoch: "${string(group.epoch + 1)}" }
  # Starts are retried: if no coordinator responds right after the role transfer, the agent stops components that it may
  # not run yet.
  - name: Start ActiveMQ on the secondary server
    on: new.activemq
    retry: { attempts: 5, delay: 2s }
    service.start:
      name: "${vars.services.activemq}"
      manager: "${vars.managers.components}"
      ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.activemq}" } }, within: 2m }
  # A failed agent does not block the start: the daemon uses the others, and the run records the failure.
  - together:
      - name: Start the bundled DSA on the secondary server
        when: vars.dsa
        on: new.daemon
        retry: { attempts: 5, delay: 2s }
        service.start: { name: "${vars.services.dsa}", manager: "${vars.managers.components}" }
      - name: Start the agents on the secondary servers
        on: new.agent
        unreachable: skip
        on_failure: continue
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.agent}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.agent}" } }, within: 2m }
      - name: Start the Data Mover daemon on the secondary server
        on: new.daemon
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.daemon}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.daemon}" } }, within: 2m }
  - name: Start the REST service on the secondary server
    on: new.rest
    retry: { attempts: 5, delay: 2s }
    service.start:
      name: "${vars.services.rest}"
      manager: "${vars.managers.components}"
      ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.rest}" } }, within: 2m }
  # The services may have been stopped since: a restarted Baton agent that reaches no coordinator within a second stops
  # exclusive components. Services that are still running are not affected.
  - together:
      - name: Ensure that ActiveMQ is still running
        on: new.activemq
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.activemq}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.activemq}" } }, within: 2m }
      - name: Ensure that the bundled DSA is still running
        when: vars.dsa
        on: new.daemon
        retry: { attempts: 5, delay: 2s }
        service.start: { name: "${vars.services.dsa}", manager: "${vars.managers.components}" }
      - name: Ensure that the agents are still running
        on: new.agent
        unreachable: skip
        on_failure: continue
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.agent}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.agent}" } }, within: 2m }
      - name: Ensure that the Data Mover daemon is still running
        on: new.daemon
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.daemon}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.daemon}" } }, within: 2m }
      - name: Ensure that the REST service is still running
        on: new.rest
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.rest}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.rest}" } }, within: 2m }
