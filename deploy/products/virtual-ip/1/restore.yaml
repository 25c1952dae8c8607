runbook: restore-virtual-ip
description: Assign the virtual IP to the primary
steps:
  - { name: Assign the virtual IP to the primary, on: "old.${vars.virtual_ip_role}", timeout: 10s, net.virtual_ip: {} }
