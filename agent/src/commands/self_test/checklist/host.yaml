# Checks for every host: operating system and free resources.
questions:
  - name: system
    system: linux
    ask: { exec.check: { argv: [/bin/uname, -srm] } }
  - name: system
    system: windows
    ask: { exec.check: { argv: ['C:\Windows\System32\cmd.exe', /c, ver] } }
  - name: distribution
    system: linux
    ask: { exec.check: { argv: [/bin/cat, /etc/os-release] } }
    fine: [BTN-]
  - name: systemd
    system: linux
    ask: { exec.check: { argv: [/bin/systemctl, --version] } }
    fine: [BTN-]
  - name: room
    system: linux
    ask: { host.room: { path: / } }
  - name: room
    system: windows
    ask: { host.room: { path: 'C:\' } }

  # For each product service on this host: its status according to Baton, systemd and its init script.
  - name: service
    for: services
    ask: { service.running: { name: "${item}" } }
    # A stopped service is not a problem.
    fine: [BTN-0507]
  - name: unit
    system: linux
    for: services
    ask:
      exec.check:
        argv: [/bin/systemctl, show, "${item}", "--property=Id,LoadState,ActiveState,SubState,Type,RemainAfterExit,KillMode,SourcePath,FragmentPath,TriggeredBy,ConsistsOf,User"]
        expect: exit_code >= 0
    fine: [BTN-]
  - name: script
    system: linux
    for: services
    ask: { exec.check: { argv: ["/etc/init.d/${item}", status], expect: exit_code >= 0 } }
    fine: [BTN-]
