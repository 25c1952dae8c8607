---
# The key is created on the host and stays there. The configuration comes last, because it marks the host as enrolled.

- name: Create the identity and the configuration
  vars:
    baton_identity: /etc/baton/{{ baton_service }}-identity
    baton_issued: "{{ baton_directory }}/issued/{{ baton_service }}-{{ inventory_hostname }}"
    baton_user: "{{ baton_user_of[baton_service] }}"
  block:
    - name: Create the identity directory
      ansible.builtin.file:
        path: "{{ baton_identity }}"
        state: directory
        owner: "{{ baton_user }}"
        mode: "0700"

    - name: Create the key
      ansible.builtin.command:
        cmd: openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out {{ baton_identity }}/key.pem
        creates: "{{ baton_identity }}/key.pem"

    - name: Give the key to the service's user
      ansible.builtin.file:
        path: "{{ baton_identity }}/key.pem"
        owner: "{{ baton_user }}"
        mode: "0600"

    - name: Create a certificate request
      ansible.builtin.command:
        cmd: openssl req -new -subj /CN=baton -key {{ baton_identity }}/key.pem
      register: baton_request
      changed_when: false

    - name: Sign the request
      ansible.builtin.command:
        argv: >-
          {{ (baton_command if baton_cluster_exists or baton_service == 'agent' else ['baton'])
          + ['ca', baton_service, inventory_hostname, '--request=/dev/stdin', '--replace', '--out', baton_issued]
          + (['--address', baton_found.address] if baton_service == 'coordinator' else []) }}
        stdin: "{{ baton_request.stdout }}"
        chdir: "{{ baton_directory }}"
      changed_when: true
      throttle: 1
      delegate_to: localhost
      vars: { ansible_become: false }

    - name: Install the certificates
      ansible.builtin.copy:
        src: "{{ baton_issued }}/{{ item }}"
        dest: "{{ baton_identity }}/{{ item }}"
        owner: "{{ baton_user }}"
        mode: "0644"
      loop: [ca.pem, cert.pem]

    - name: Create the host's own policy
      ansible.builtin.copy:
        content: |
          # This host's own policy, which Ansible never changes. The permissions of its groups are in policy.d.
          # Lets admins inspect this host with "baton init".
          discovery = true
        dest: /etc/baton/policy.toml
        mode: "0644"
        force: false
      when: baton_service == 'agent'

    - name: Create the configuration
      ansible.builtin.template:
        src: "{{ baton_service }}.toml.j2"
        dest: /etc/baton/{{ baton_service }}.toml
        mode: "0644"
        force: false
