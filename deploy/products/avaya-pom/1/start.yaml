# "Database failover within the same Data Center", steps 7 to 11.
runbook: start
description: Start POM, the primary POM server first, and check that all services are running
prechecks:
  # Avaya starts POM only when no replica is catching up. A failure is only recorded, because POM may be needed regardless.
  - name: Check that the databases are synchronized on the secondaries
    on: others.database
    unreachable: skip
    on_failure: continue
    timeout: 30s
    mssql.ag.synchronized: { state: "${caught_up_state}" }
steps:
  - include: start_pom
