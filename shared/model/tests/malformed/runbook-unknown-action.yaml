runbook: stop
steps:
  - on: pom
    sevice.stop: { name: POM }
  - on: pom
    slony.dropp: { databases: [fdb] }
  - on: pom
    file.transform: { path: /etc/pom.conf }
  - on: pom
    reboot: now
