---
# All hosts are asked, and one that can't be ends the play: a second cluster must not be made beside the first.
- name: List the hosts that are in the cluster
  ansible.builtin.stat:
    path: /var/lib/muster/identity.json
  delegate_to: "{{ item }}"
  loop: "{{ groups[muster_group] }}"
  register: muster_identities

- name: Choose a member to join through
  ansible.builtin.set_fact:
    muster_peer: "{{ (muster_identities.results | selectattr('stat.exists') | map(attribute='item') | list
      + [groups[muster_group] | first]) | first }}"

# What 'init' prints has a token: neither Ansible's output nor the host's log may show it. The same goes for the next two.
- name: Create the cluster
  ansible.builtin.command:
    cmd: muster init --now
    creates: /var/lib/muster/identity.json
  when: inventory_hostname == muster_peer
  register: muster_made
  failed_when: false
  no_log: true

- name: Create a join token
  ansible.builtin.command: musterctl -q --endpoint unix:/run/muster/api.sock token create --uses 1 --ttl 10m
  delegate_to: "{{ muster_peer }}"
  when: inventory_hostname != muster_peer
  register: muster_token
  failed_when: false
  no_log: true

# On standard input: arguments are shown by 'ps'.
- name: Join the cluster
  ansible.builtin.command:
    cmd: "muster join --now {{ hostvars[muster_peer].muster_address }}"
    stdin: "{{ muster_token.stdout | default('') }}"
    creates: /var/lib/muster/identity.json
  when:
    - inventory_hostname != muster_peer
    - muster_token.rc | default(0) == 0
  register: muster_joined
  failed_when: false
  no_log: true

- name: Report the failure
  ansible.builtin.fail:
    msg: "{{ muster_failed | map(attribute='stderr') | join }}"
  when: muster_failed | length > 0
  vars:
    muster_failed: "{{ [muster_made, muster_token, muster_joined] | selectattr('rc', 'defined') | rejectattr('rc', 'equalto', 0) }}"
