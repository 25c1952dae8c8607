product: power-fence
version: 1
description: Power off an unreachable primary with a fence agent before a failover
settings:
  power_fence:
    required: true
    description: the fence agent and its options
    fields:
      command: { type: list, required: true, description: "the fence agent and the options for all devices; the password, if any, is the secret power_fence" }
      required: { type: boolean, default: true, description: stop the failover if the host cannot be powered off }
      timeout: { default: 1m, description: how long powering off may take }
      every: { default: 5m, description: the interval of the check that the device responds }
  power_device: { on: database, unique: true, type: list, required: true, description: "the options that select this host's device, such as [--ip=10.9.0.11]" }
let:
  fence_password: ${secret('power_fence')}
  fenced_port: "${has(vars.port) ? vars.port : 22}"
  # A host often cannot reach its own device. The standbys check the one that they would use.
  checked_host: "${host.member == group.primary ? group.others[0].database : group.members[group.primary].database}"
samples:
  power-fence:
    on: database
    every: ${vars.power_fence.every}
    action:
      fence.status:
        device:
          argv: ${vars.power_fence.command + checked_host.vars.power_device}
          password: ${fence_password}
          host: ${checked_host.name}
          address: ${checked_host.address}
          port: ${fenced_port}
hooks:
  fence:
    # A host whose server has merely crashed must stay up to rejoin.
    - name: Check whether the old primary's host responds
      only: forced
      on: old.database
      timeout: 10s
      on_failure: continue
      host.room: {}
      register: response
    - { include: power_off, only: forced, when: response == null, on: new.database, timeout: "${vars.power_fence.timeout}", on_failure: "${vars.power_fence.required ? 'halt' : 'continue'}" }
blocks:
  power_off:
    steps:
      - name: Power off the old primary's host
        fence.off:
          device:
            argv: ${vars.power_fence.command + old.database.vars.power_device}
            password: ${fence_password}
            host: ${old.database.name}
            address: ${old.database.address}
            port: ${fenced_port}
cases:
  - when: "!vars.power_fence.required"
    needs: { lease: "add a lease, or remove power_fence.required: without either, nothing stops the old primary" }
