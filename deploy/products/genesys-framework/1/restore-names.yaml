# It checks no database, so it also works while the other site is lost.
runbook: restore-names
description: Point the shared DNS names to the primary site's Configuration Servers
steps:
  - { include: point_names, on: old.config, with: { site: "${old.name}", live: "${old}" } }
  - { include: ask_to_point_names, with: { site: "${old.name}", live: "${old}" } }
  # Do not wait for DNS caches, which would block other runs. The alert ends when every proxy host has the new address.
