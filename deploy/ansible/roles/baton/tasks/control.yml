---
- name: Prepare the CA and the admin's identity
  run_once: true # noqa: run-once[task]
  delegate_to: localhost
  vars: { ansible_become: false }
  block:
    - name: Look for the CA
      ansible.builtin.stat:
        path: "{{ baton_directory }}/ca/ca-key.pem"
      register: baton_ca

    - name: Refuse to create a second CA
      ansible.builtin.fail:
        msg: The hosts have certificates, but their CA is not in {{ baton_directory }}/ca. Put it there.
      when: baton_has_certificates and not baton_ca.stat.exists

    - name: Create the CA
      ansible.builtin.command:
        argv: [baton, ca, init, "{{ baton_directory }}/ca"]
        creates: "{{ baton_directory }}/ca/ca-key.pem"

    - name: Look for the admin's certificate
      ansible.builtin.stat:
        path: "{{ baton_directory }}/operator-{{ baton_operator }}/cert.pem"
      register: baton_admin

    # It is valid for a year.
    - name: Issue or renew the admin's certificate
      ansible.builtin.command:
        argv: [baton, ca, operator, "{{ baton_operator }}", --role=admin, --replace]
        chdir: "{{ baton_directory }}"
      changed_when: true
      when: now().timestamp() - baton_admin.stat.mtime | default(0) > 180 * 86400

    - name: Keep the private keys out of Git
      ansible.builtin.copy:
        content: "*\n"
        dest: "{{ baton_directory }}/{{ item }}/.gitignore"
        mode: "0644"
        force: false
      loop: [ca, "operator-{{ baton_operator }}"]
      when: not ansible_check_mode

    - name: Write the CLI's configuration
      ansible.builtin.copy:
        content: |
          coordinators = {{ baton_endpoints | list | to_json }}
          identity = "operator-{{ baton_operator }}"
        dest: "{{ baton_directory }}/config.toml"
        mode: "0644"
        force: false

    - name: Check the files and compute the policies
      ansible.builtin.command:
        argv: "{{ ['baton', 'policy', '--per-group', '--output', 'json'] + baton_paths | list }}"
      register: baton_policy_output
      changed_when: false
      check_mode: false
      when: baton_files | length > 0

    - name: Check that every host of the groups gets its policy
      ansible.builtin.assert:
        that: baton_forgotten | length == 0
        fail_msg: Add {{ baton_forgotten | join(', ') }} to baton_agents, or else to baton_unmanaged_hosts.
        quiet: true
      vars:
        baton_forgotten: "{{ baton_policies | list | difference(baton_agent_hosts + baton_unmanaged_hosts) }}"
