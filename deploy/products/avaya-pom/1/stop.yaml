# "Database failover within the same Data Center", steps 1 and 2.
runbook: stop
description: Stop POM on all POM servers
steps:
  - include: stop_pom
