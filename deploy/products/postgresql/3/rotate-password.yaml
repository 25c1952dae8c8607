# Standbys that are streaming stay connected.
runbook: rotate-password
description: Give the replication role the password that is in the hosts' secrets
# A halted run would suspend the repairs.
on_failure: rollback
steps:
  - { name: Set the password on the primary, on: old.database, pg.set_password: { user: "${vars.replicator}", password: "${replication_password}" } }
  # A cascading standby's upstream must first replay the change.
  - name: Store the password on the standbys
    on: others.database
    unreachable: skip
    retry: { attempts: 3, delay: 1s }
    pg.follow: { upstream: "${current_upstream}" }
  # A host that still has the old secret has nothing to store.
  - name: Check that the standbys log in with their hosts' secrets
    on: others.database
    unreachable: skip
    retry: { attempts: 3, delay: 1s }
    pg.check_login: { upstream: "${current_upstream}" }
