group: desktone-org1001
description: Tenant organisation 1001
use: horizon-daas@1
primary: a
members:
  a: { site: dc1, hosts: { appliance: ta-a } }
  b: { site: dc1, hosts: { appliance: ta-b } }
# The capabilities are changed in the fdb of the service provider's primary appliance.
# With "depends_on: [desktone-provider]", Baton finds that appliance. Otherwise pass it as -i provider=HOST.
roles: { provider: [sp-a, sp-b] }
# The names must match the agents' certificates and table appliance in fdb.
hosts:
  ta-a: { address: 10.0.1.11 }
  ta-b: { address: 10.0.1.12 }
  sp-a: { address: 10.0.0.11 }
  sp-b: { address: 10.0.0.12 }
vars:
  kind: tenant
  # Watchdogs stay stopped after a run unless each host has watchdog_scripts.
  watchdogs: [slon_watchdog]
  # "baton plan GROUP switchover" tests these ports on the running services.
  ports: { dtService: 8080, av-manager: 8081, diagnose: 8082 }
  # With av-setup-once installed on the appliances, a failover resumes automatically after a crash during av-setup:
  # av_setup: /usr/local/lib/baton/av-setup-once
  # av_setup_done: /var/lib/baton/av-setup.done
