runbook: start
description: Start the application on the primary
steps:
  - { include: start_application, on: old.app }
