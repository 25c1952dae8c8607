runbook: stop
steps:
  - on: pom
    sevice.stop: { name: POM }
  - on: pom
    slony.dropp: { databases: [fdb] }
  - on: pom
    file.checksum: { path: /etc/pom.conf }
  - on: pom
    reboot: now
