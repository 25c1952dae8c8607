# Avaya POM: start it, the primary POM server first. As in "Database failover within the same Data Center", steps 7 to 11.
runbook: start
description: Start POM, the primary POM server first, and check that all services are running
kind: maintenance
vars:
  service: POM
  checks: {}
steps:
  - name: Start the primary POM server and wait till all its services are in running status
    on: pom-primary
    service.start: { name: "${vars.service}", ready: { services: "${vars.primary_services}", within: 15m } }
    timeout: 20m
  - name: Start the auxiliary POM servers
    on: pom-aux
    service.start: { name: "${vars.service}", ready: { services: "${vars.aux_services}", within: 15m } }
    timeout: 20m
  - name: Check that all services are running on the primary POM server
    on: pom-primary
    service.running: { name: "${vars.service}", ready: { services: "${vars.primary_services}" } }
  - name: Check that all services are running on the auxiliary POM servers
    on: pom-aux
    service.running: { name: "${vars.service}", ready: { services: "${vars.aux_services}" } }
  - name: Check the service status with the group's status command
    when: has(vars.checks.status)
    on: pom-primary
    wait.until: { argv: "${vars.checks.status.command}" }
    timeout: 10m
