runbook: adjust-synchronous
description: Make the healthy standbys the synchronous standbys, unless synchronous replication was turned off
steps:
  - include: restore_synchronous
