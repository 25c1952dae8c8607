---
# Starts baton_service, and restarts it if that is needed and safe. Whether it is needed is read from the host, so that a
# later play makes up for a restart that was refused.

- name: Enable and start the service
  ansible.builtin.systemd:
    name: baton-{{ baton_service }}
    enabled: true
    state: started

- name: Compare the running service with its files # noqa: command-instead-of-module
  ansible.builtin.shell: |
    set -e
    service=baton-{{ baton_service }}
    pid=$(systemctl show --property=MainPID --value $service)
    started=$(date +%s --date="$(TZ=UTC systemctl show --property=ActiveEnterTimestamp --value $service)")
    [ "/proc/$pid/exe" -ef "$(command -v $service)" ] || echo program
    [ "$(stat --format=%Y /etc/baton/{{ baton_service }}.toml)" -le "$started" ] || echo configuration
  register: baton_outdated
  changed_when: false
  check_mode: false

- name: Restart the service unless that would interrupt something # noqa: command-instead-of-module
  ansible.builtin.shell: |
    baton-{{ baton_service }} --may-restart || exit 75
    systemctl restart baton-{{ baton_service }} || exit
    # Some settings, such as an address that the host lacks, end the service only after it has started.
    pid=$(systemctl show --property=MainPID --value baton-{{ baton_service }})
    [ "$pid" != 0 ] || exit 1
    timeout 5 tail --pid="$pid" --follow /dev/null
    [ $? = 124 ]
  register: baton_restart
  changed_when: baton_restart.rc == 0
  failed_when: false
  throttle: 1
  when: baton_outdated.stdout | length > 0

# Agents of this release do not work with coordinators that are too old for a rolling upgrade.
- name: Check that the running release can be upgraded
  ansible.builtin.assert:
    that: "'BTN-0188' not in baton_restart.stderr | default('')"
    fail_msg: "{{ baton_restart.stderr | default('') }}"
    quiet: true
  any_errors_fatal: true

# On all hosts, because one that was not restarted would fail at its next boot.
- name: Undo settings with which a service does not start
  when: baton_restarts | map(attribute='rc', default=0) | reject('in', [0, 75]) | list | length > 0
  vars:
    baton_restarts: "{{ ansible_play_hosts | map('extract', hostvars, 'baton_restart') | list }}"
  block:
    - name: Restore the previous configuration
      ansible.builtin.copy:
        src: "{{ baton_settings.backup_file }}"
        dest: /etc/baton/{{ baton_service }}.toml
        remote_src: true
        mode: preserve
      when: baton_settings.backup_file | default('') | length > 0

    - name: Stop the play
      ansible.builtin.fail:
        msg: >-
          baton-{{ baton_service }} did not keep running after its restart: see "journalctl -u baton-{{ baton_service }}".
          Settings that this play changed have been restored.
      when: baton_restart.rc | default(0) not in [0, 75]

- name: Report a restart that is still to be done
  ansible.builtin.debug:
    msg: "Not restarted. Run the playbook again when this is resolved: {{ baton_restart.stderr }}"
  when: baton_restart.rc | default(0) == 75

- name: Remember an old program
  ansible.builtin.set_fact:
    baton_runs_old_program: true
  when: baton_restart.rc | default(0) == 75 and 'program' in baton_outdated.stdout_lines
