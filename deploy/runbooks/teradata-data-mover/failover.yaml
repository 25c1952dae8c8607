# Teradata Data Mover, "Failover Process" (20.01): the active daemon, REST service, repository, ActiveMQ, or all agents are unavailable.
# Baton starts it by itself (the group's "automatic"); by hand: baton failover GROUP --reason "…". Nobody is asked anything.
# A server that nobody reaches is left out of the stops: its own agent stops what is exclusive when the lease ends, and the role moves
# only when that has certainly happened. What the repositories had not synchronized stays behind on the old side; switchback keeps it.
runbook: failover
description: Stop Data Mover on the primary servers and start it on the secondary ones
kind: forced
vars:
  # A file in which the epoch is noted for the site's own records, where the group names one. Data Mover does not read it.
  daemon_properties: ""
  # What carries the active repository's changes to the other one. A group without it has its sync service alone.
  replication: { connection: repository, subscription: "", slot: "", publication: "", behind_max: 0 }
prechecks:
  # An accepted loss of data gets past an unfit secondary repository. In these two states it could not serve at all.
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
  # Stopping the one side is of no use where the other cannot start.
  - name: The repository answers on the secondary server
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
  # The group's replication sample decides whether the secondary repository is ready. The remaining prechecks see less, and are the
  # only protection of a group without that sample.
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
  - name: Read the replication lag, if the primary repository still answers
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
  # An abort undoes the last one first, so that each finds what it looks for when it starts.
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
  # Only what it lacks is lost. Where nobody fetches it there is nothing to wait for.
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
  # From here on the old repository must not be written into the new one.
  - together:
      - name: The synchronization service is disabled
        on: old.repository
        unreachable: skip
        timeout: 1m
        retry: { attempts: 3, delay: 1s }
        service.stop: { name: "${vars.services.sync}", manager: "${vars.managers.sync}" }
        undo: { service.start: { name: "${vars.services.sync}", manager: "${vars.managers.sync}" } }
      - name: The subscription of the secondary repository is disabled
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
  - name: Note that the primary server is standby
    when: vars.daemon_properties != ''
    on: old.daemon
    unreachable: skip
    file.properties:
      path: "${has(host.vars.daemon_properties) ? host.vars.daemon_properties : vars.daemon_properties}"
      set: { cluster.mode: standby }
    undo:
      file.restore: { path: "${has(host.vars.daemon_properties) ? host.vars.daemon_properties : vars.daemon_properties}" }

  # In a group with a lease this waits until the old side has released it, or it has certainly run out.
  - role.transfer:
      detach_old: true
      because: >-
        failed over from ${old.name}: repositories are no longer synchronized until switchback${vars.dsa ? ', and DSA jobs fail until
        the client handlers of source and target systems have the broker ' + new.activemq.name : ''}

  # The epoch that the transfer has just made.
  - name: Note that the secondary server is active, and the epoch
    when: vars.daemon_properties != ''
    on: new.daemon
    file.properties:
      path: "${has(host.vars.daemon_properties) ? host.vars.daemon_properties : vars.daemon_properties}"
      set: { cluster.mode: active, cluster.epoch: "${string(group.epoch + 1)}" }
  # A start is tried again: where no coordinator answers just after the role has come, the agent stops what it may not yet let run.
  - name: Start ActiveMQ on the secondary server
    on: new.activemq
    retry: { attempts: 5, delay: 2s }
    service.start:
      name: "${vars.services.activemq}"
      manager: "${vars.managers.components}"
      ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.activemq}" } }, within: 2m }
  # One agent that does not start is no reason to stay down: the daemon works with those that do, and the record says which did not.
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
  # What was started may have been stopped since: an agent that is started again and hears no coordinator for a second stops what is
  # exclusive. Where it still runs nothing happens.
  - together:
      - name: ActiveMQ still runs, or is started again
        on: new.activemq
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.activemq}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.activemq}" } }, within: 2m }
      - name: The bundled DSA still runs, or is started again
        when: vars.dsa
        on: new.daemon
        retry: { attempts: 5, delay: 2s }
        service.start: { name: "${vars.services.dsa}", manager: "${vars.managers.components}" }
      - name: The agents still run, or are started again
        on: new.agent
        unreachable: skip
        on_failure: continue
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.agent}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.agent}" } }, within: 2m }
      - name: The Data Mover daemon still runs, or is started again
        on: new.daemon
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.daemon}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.daemon}" } }, within: 2m }
      - name: The REST service still answers, or is started again
        on: new.rest
        retry: { attempts: 5, delay: 2s }
        service.start:
          name: "${vars.services.rest}"
          manager: "${vars.managers.components}"
          ready: { probe: { tcp: { host: "${host.address}", port: "${vars.ports.rest}" } }, within: 2m }
