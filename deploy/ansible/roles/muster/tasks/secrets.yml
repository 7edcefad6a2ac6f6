---
# The tasks loop over names, and those that handle values or checksums are not logged. A checksum also covers the
# secret's revision, so a value that was changed with musterctl is set again.
- name: List the secrets
  ansible.builtin.command:
    argv: "{{ muster_ctl + ['--output', 'json', 'secret', 'list'] }}"
  register: muster_listed
  check_mode: false
  changed_when: false

- name: Read the checksums
  ansible.builtin.slurp:
    src: "{{ muster_checksum_file }}"
  register: muster_recorded
  failed_when: false
  no_log: true

- name: Compare the secrets
  ansible.builtin.set_fact:
    muster_outdated: "{{ muster_secrets.keys() | reject('in', unchanged) | list }}"
    muster_missing: "{{ muster_secrets.keys() | reject('in', revisions) | list }}"
  vars:
    revisions: "{{ (muster_listed.stdout | from_json).secrets | items2dict(key_name='name', value_name='revision') }}"
    recorded: "{{ muster_recorded.content | default('') | b64decode }}"
    current: "{{ lookup('ansible.builtin.template', 'checksums.j2') }}"
    unchanged: "{{ current.splitlines() | intersect(recorded.splitlines()) | map('split') | map('first') | list }}"
  no_log: true

- name: Report the secrets that differ
  ansible.builtin.debug:
    msg: "{{ muster_outdated }}"
  when: muster_outdated | length > 0
  changed_when: true

# musterctl removes the one newline that Ansible appends.
- name: Set the secrets
  ansible.builtin.command:
    argv: "{{ muster_ctl + ['secret', 'set', '--create'] + restart + ['--', item] }}"
    stdin: "{{ muster_secrets[item] | string }}"
  vars:
    restart: "{{ ['--restart'] if muster_restart_on_secret_change | bool else [] }}"
  loop: "{{ muster_outdated | default([]) }}"
  when: not ansible_check_mode
  register: muster_set
  changed_when: true
  failed_when: false
  no_log: true

- name: Report secrets that could not be set
  ansible.builtin.fail:
    msg: "{{ failures | map(attribute='item') | zip(failures | map(attribute='stderr')) | map('join', ': ') | list }}"
  when: failures | length > 0
  vars:
    failures: "{{ muster_set.results | selectattr('rc', 'defined') | rejectattr('rc', 'equalto', 0) | list }}"

- name: List the new revisions
  ansible.builtin.command:
    argv: "{{ muster_ctl + ['--output', 'json', 'secret', 'list'] }}"
  register: muster_relisted
  when: muster_outdated | length > 0 and not ansible_check_mode
  changed_when: false

- name: Record the checksums
  ansible.builtin.template:
    src: checksums.j2
    dest: "{{ muster_checksum_file }}"
    owner: root
    mode: "0600"
  vars:
    revisions: "{{ (muster_relisted.stdout | from_json).secrets | items2dict(key_name='name', value_name='revision') }}"
  when: muster_outdated | length > 0 and not ansible_check_mode
  diff: false
  no_log: true
