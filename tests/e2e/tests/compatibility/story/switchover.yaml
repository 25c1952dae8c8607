runbook: switchover
description: Move the shop to the other site
kind: planned
inputs:
  greeting: { type: string, default: moved, description: "what the application is told" }
  drain: { type: boolean, default: true }
  depth: { type: choice, choices: [full, quick], default: quick }
vars:
  tables: []
window: always
target:
  - expect: candidate.site != old.site
    because: the shop moves to another site; ${candidate.name} is in ${candidate.site}
    guard: same-site
require:
  - expect: size(vars.tables) > 0
    because: nothing names the tables
prechecks:
  - name: The application answers
    on: app
    wait.tcp: { host: "${host.address}", port: 7410 }
    timeout: 10s
    refuse: Start the agents of ${group.name}, then start this again
    guard: unheard
  - confirm: Nobody is buying anything
steps:
  - name: Stop what serves
    on: old.database
    exec.run:
      argv: [/bin/sh, -c, 'rm -f "$FOLDER/serves"']
      environment: { FOLDER: "${secret('folder')}" }
      unless: { argv: [/bin/sh, -c, '! test -e "$FOLDER/serves"'], environment: { FOLDER: "${secret('folder')}" } }
    undo:
      exec.run: { argv: [/bin/sh, -c, 'echo > "$FOLDER/serves"'], environment: { FOLDER: "${secret('folder')}" }, repeatable: true }
  - name: Drain ${item}
    on: old.database
    for: "${vars.tables}"
    when: input.drain
    exec.run: { argv: [/bin/echo, "drained ${item}"], repeatable: true }
    register: drained
    keep: drained
  - name: Wait for the deep look
    when: input.depth == 'full'
    confirm: The deep look is over
  - role.transfer: {}
  - together:
      - name: Start what serves
        on: new.database
        exec.run: { argv: [/bin/sh, -c, 'echo > "$FOLDER/serves"'], environment: { FOLDER: "${secret('folder')}" }, repeatable: true }
      # More than the log keeps: the whole output is a file of the host's.
      - name: Tell the application
        on: app
        exec.run: { argv: [/usr/bin/seq, -f, "%g ${input.greeting}", "6000"], repeatable: true }
        retry: { attempts: 2, delay: 1s }
        timeout: 1m
        unreachable: skip
        on_failure: continue
  - approval: The shop sells again
