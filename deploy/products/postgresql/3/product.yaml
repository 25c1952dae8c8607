product: postgresql
version: 3
extends: version-2.yaml
note: |
  Synchronous standbys fence the primary, so it keeps running when Baton fails. Without them, a failover from an
  unreachable host needs you to make sure that it is off. For stricter fencing: lease: { lasts: 5s, stop_within: 2s }
settings:
  timing: { description: "how soon a silent host counts as lost: fast for a reliable local network, distant for sites far apart" }
refuses:
  replication.fencing: "remove it: the standbys fence the primary, unless the group has a lease"
  replication.failsafe_mode: "remove it: without a lease, the primary keeps running without coordinators"
cases:
  # A case, so that it overrides those of version 2.
  - { when: "true", lease: null, replication: { fencing: standbys } }
changelog:
  3:
    summary: >-
      The group has no lease, so the primary outlives a failure of Baton. A replaced primary can serve stale reads for 15 s,
      and a failover from an unreachable primary without synchronous standbys needs --override lease=REASON.
