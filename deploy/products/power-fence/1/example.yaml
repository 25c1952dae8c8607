group: orders
use: [postgresql@3, power-fence@1]
primary: a1
members:
  a1: { hosts: { database: pg1 } }
  a2: { hosts: { database: pg2 } }
hosts:
  pg1: { address: 10.0.0.11, vars: { power_device: [--ip=10.9.0.11] } }
  pg2: { address: 10.0.0.12, vars: { power_device: [--ip=10.9.0.12] } }
vars:
  version: 15
  power_fence: { command: [/usr/sbin/fence_ipmilan, --lanplus, --username=fence] }
