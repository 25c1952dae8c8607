# "Database failover within the same Data Center", steps 7 to 11.
runbook: start
description: Start POM, the primary POM server first, and check that all services are running
steps:
  - include: start_pom
