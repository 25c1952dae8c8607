# Standbys that are streaming stay connected. Each logs in with its host's secret before it stores that for later.
runbook: rotate-password
description: Give the replication role the password that is in the hosts' secrets
steps:
  - { name: Set the password on the primary, on: old.database, pg.set_password: { user: "${vars.replicator}", password: "${replication_password}" } }
  # A cascading standby's upstream must first replay the change.
  - name: Store the password on the standbys
    on: others.database
    unreachable: skip
    retry: { attempts: 3, delay: 1s }
    pg.follow: { upstream: "${current_upstream}" }
