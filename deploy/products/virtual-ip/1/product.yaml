product: virtual-ip
version: 1
description: Keep an IP address on the primary's host, within one network segment (Linux only)
settings:
  virtual_ip: { required: true, description: "the address and the prefix length of its subnet, such as 10.0.0.10/24" }
  virtual_ip_interface: { description: "the network interface; by default the one in that subnet" }
  virtual_ip_role: { default: database, description: the members' host role that has the address }
defaults:
  net.virtual_ip: { address: "${vars.virtual_ip}", interface: "${vars.virtual_ip_interface}" }
components:
  # The agent removes the address from a standby, and from a primary whose lease has expired.
  # The primary's agent announces it periodically. A missing address is no reason to fail over.
  virtual-ip:
    on: "${vars.virtual_ip_role}"
    exclusive: true
    every: 1s
    route: restore-virtual-ip
    probe: { virtual_ip: { address: "${vars.virtual_ip}" } }
runbooks: { restore-virtual-ip: restore.yaml }
automatic:
  repairs:
    # Below the database's repairs. It waits longer than the probe needs to see that the last repair has worked.
    restore-virtual-ip:
      priority: 5
      for: 2s
      rate_limit: 10/1m
      when: member.is_primary && group.primary_is_up && 'virtual-ip' in group.repairable_components
hooks:
  # The server has stopped by now, so its clients have seen their connections close.
  # A failover must not wait for a step on the failed host. There, the agent removes the address when the role moves.
  fence:
    - name: Remove the virtual IP from the old primary
      only: planned
      on: "old.${vars.virtual_ip_role}"
      unreachable: skip
      net.virtual_ip: { absent: true }
      undo: { net.virtual_ip: {} }
  after_promote:
    # Without a lease, the role moves before the old primary's agent has removed the address, which can take 15 s.
    - name: Assign the virtual IP to the primary
      on: "new.${vars.virtual_ip_role}"
      retry: { attempts: 60, delay: 300ms }
      net.virtual_ip: {}
