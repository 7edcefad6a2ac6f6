---
- name: Copy the package
  ansible.builtin.copy:
    src: "{{ muster_package }}"
    dest: "/var/cache/muster.{{ muster_package | splitext | last | replace('.', '') }}"
    mode: "0644"
  register: muster_copied

# It restarts the agent and upgrades the guard in place; no service is touched. A check has nothing that it could look into
# until the package is there.
- name: Install the .deb
  ansible.builtin.apt:
    deb: /var/cache/muster.deb
  when:
    - muster_package.endswith('.deb')
    - not (ansible_check_mode and muster_copied is changed)

- name: Install the .rpm
  ansible.builtin.dnf:
    name: /var/cache/muster.rpm
    disable_gpg_check: true
  when:
    - muster_package.endswith('.rpm')
    - not (ansible_check_mode and muster_copied is changed)

- name: Provide HAProxy for routes
  when: muster_haproxy | bool
  block:
    - name: Install HAProxy
      ansible.builtin.package:
        name: haproxy
      register: muster_haproxy_package

    # Muster runs the program itself. In a check, the unit of a missing package does not exist.
    - name: Stop and mask haproxy.service
      ansible.builtin.systemd:
        name: haproxy
        state: stopped
        masked: true
      when: not (ansible_check_mode and muster_haproxy_package is changed)

- name: Check whether this host is in a cluster
  ansible.builtin.stat:
    path: /var/lib/muster/identity.json
  register: muster_identity

- name: Configure the agent
  ansible.builtin.template:
    src: agent.toml.j2
    dest: /etc/muster/agent.toml
    mode: "0644"
  notify: Restart the agent

- name: Add this host to the cluster
  ansible.builtin.include_tasks: join.yml
  when: not muster_identity.stat.exists

- name: Run the pending handlers
  ansible.builtin.meta: flush_handlers

# The next host may follow at once: by then this one has to vote again. Also after a run that failed here.
- name: Wait until this host follows a leader
  ansible.builtin.command: musterctl -q --endpoint unix:/run/muster/api.sock --timeout 60s wait cluster --for quorum
  changed_when: false

# After the last host, so that the services can be placed on all of them.
- name: Apply secrets and services
  when:
    - inventory_hostname == ansible_play_hosts_all | last
    - muster_secrets | length > 0 or muster_services | length > 0
  delegate_to: "{{ muster_control_host }}"
  tags: [muster_services]
  block:
    - name: Look for the cluster
      ansible.builtin.stat:
        path: /var/lib/muster/identity.json
      register: muster_cluster
      changed_when: not muster_cluster.stat.exists
      failed_when: not muster_cluster.stat.exists and not ansible_check_mode

    - name: Apply the secrets
      ansible.builtin.import_tasks: secrets.yml
      when: muster_cluster.stat.exists and muster_secrets | length > 0

    - name: Apply the services
      ansible.builtin.import_tasks: services.yml
      when: muster_cluster.stat.exists and muster_services | length > 0
