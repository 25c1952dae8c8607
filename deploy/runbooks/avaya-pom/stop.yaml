# Avaya POM: stop it on every server, for maintenance. As in "Database failover within the same Data Center", steps 1 and 2.
runbook: stop
description: Stop POM on all POM servers
kind: maintenance
vars:
  service: POM
  processes: {}
steps:
  # Stop in parallel. An abort undoes these in reverse order, so the primary POM server starts before the others, as
  # Avaya requires.
  - together:
      - name: Stop the POM services on the auxiliary POM servers
        on: pom-aux
        service.stop: { name: "${vars.service}" }
        timeout: 10m
        undo: { service.start: { name: "${vars.service}", ready: { services: "${vars.aux_services}", within: 15m } } }
      - name: Stop the POM services on the primary POM server
        on: pom-primary
        service.stop: { name: "${vars.service}" }
        timeout: 10m
        undo: { service.start: { name: "${vars.service}", ready: { services: "${vars.primary_services}", within: 15m } } }
  # An operator may have started a POM service individually. Retry, because POM's own scripts also match briefly.
  - together:
      - name: Check that POM is stopped on every POM server
        on: [pom-primary, pom-aux]
        service.stopped: { name: "${vars.service}" }
      - name: Check that no POM process remains on any POM server
        when: size(vars.processes) > 0
        on: [pom-primary, pom-aux]
        process.running:
          arguments_contain: "${has(vars.processes.arguments_contain) ? vars.processes.arguments_contain : null}"
          user: "${has(vars.processes.user) ? vars.processes.user : null}"
          running: false
        retry: { attempts: 10, delay: 3s }
