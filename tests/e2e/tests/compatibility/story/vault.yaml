# Stored as the release expanded it, with routes and their repairs. Its hosts have no agents.
group: vault
use: [postgresql@2, pgbouncer@1, virtual-ip@1, dns@1, rehearsal@1, power-fence@1]
primary: v1
members: { v1: { hosts: { database: vault1 } }, v2: { hosts: { database: vault2 } } }
roles: { pgbouncer: [vault-pool] }
hosts:
  vault1: { address: 127.55.1.21, vars: { power_device: [--ip=127.55.1.31] } }
  vault2: { address: 127.55.1.22, vars: { power_device: [--ip=127.55.1.32] } }
  vault-pool: { address: 127.55.1.23 }
vars:
  version: 15
  virtual_ip: 192.0.2.10/24
  dns: { name: vault.example.org, zone: example.org, server: 127.55.1.250 }
  rehearsal: { directory: /srv/rehearsal }
  power_fence: { command: [/usr/sbin/fence_ipmilan] }
replication: { synchronous: { count: 1 } }
