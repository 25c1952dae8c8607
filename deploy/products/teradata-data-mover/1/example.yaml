group: dm
use: teradata-data-mover@1
primary: primary
members:
  primary: { site: east, hosts: { daemon: dm1, rest: dm1, repository: dm1, activemq: dm1, agent: [dma1, dma2, dma3] } }
  secondary: { site: west, hosts: { daemon: dm2, rest: dm2, repository: dm2, activemq: dm2, agent: [dmb1, dmb2, dmb3] } }
hosts:
  dm1: { address: 10.1.0.11 }
  dma1: { address: 10.1.0.21 }
  dma2: { address: 10.1.0.22 }
  dma3: { address: 10.1.0.23 }
  dm2: { address: 10.2.0.11 }
  dmb1: { address: 10.2.0.21 }
  dmb2: { address: 10.2.0.22 }
  dmb3: { address: 10.2.0.23 }
vars:
  # Leave out dsa if the bundled DSA is not used.
  services: { daemon: dmdaemon, rest: dmrest, agent: dmagent, activemq: activemq, dsa: dsc, sync: dmsync }
  # Run on the secondary repository: select subname, subslotname, subpublications from pg_subscription
  replication: { subscription: datamover_sub, slot: datamover_sub, publication: datamover_pub }
# "observe" only records the failovers that it would have started. Change it to "on" after a day on which
# "baton status dm" showed every component healthy and no failure was detected: a probe with the wrong port or service
# name reports a healthy service as down. "on" also needs max_data_loss, such as 1m.
automatic: { mode: observe, to: secondary }
