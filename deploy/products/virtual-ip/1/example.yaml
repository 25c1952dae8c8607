# After the first apply, "baton run orders start" assigns the address.
group: orders
use: [postgresql@3, virtual-ip@1]
primary: a1
members:
  a1: { site: east, hosts: { database: pg1 } }
  a2: { site: west, hosts: { database: pg2 } }
hosts:
  pg1: { address: 10.0.0.11 }
  pg2: { address: 10.0.0.12 }
vars: { version: 15, virtual_ip: 10.0.0.10/24 }
