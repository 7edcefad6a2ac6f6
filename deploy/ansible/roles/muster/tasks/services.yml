---
# The whole directory is copied, because service files can refer to other files. Check mode needs the copy too.
- name: Apply the services from a temporary copy
  vars:
    files: "{{ ['--file', muster_copy.path] + (['--prune'] if muster_prune_services | bool else []) }}"
  block:
    - name: Create a temporary directory
      ansible.builtin.tempfile:
        state: directory
        prefix: muster-services.
      register: muster_copy
      check_mode: false
      changed_when: false

    - name: Copy the service files
      ansible.builtin.copy:
        src: "{{ muster_services }}/"
        dest: "{{ muster_copy.path }}/"
        mode: "0600"
      check_mode: false
      changed_when: false
      diff: false

    # In check mode, new secrets do not exist yet, and the cluster rejects a plan that uses one.
    - name: Plan the services
      ansible.builtin.command:
        argv: "{{ muster_ctl + ['service', 'plan'] + files }}"
      register: muster_plan
      check_mode: false
      changed_when: false
      failed_when:
        - muster_plan.rc not in [0, 2]
        - not (ansible_check_mode and 'secret' in muster_plan.stderr and muster_missing | default([]) | select('in', muster_plan.stderr) | list | length > 0)

    - name: Report the plan
      ansible.builtin.debug:
        msg: "{{ muster_plan.stdout_lines + muster_plan.stderr_lines }}"
      when: muster_plan.rc != 0
      changed_when: true

    # Also without changes, so that the play fails for as long as a service does not run.
    - name: Apply the services and wait until they run
      ansible.builtin.command:
        argv: "{{ muster_ctl + ['service', 'apply'] + files }}"
      when: not ansible_check_mode
      changed_when: muster_plan.rc == 2
  always:
    - name: Remove the temporary directory
      ansible.builtin.file:
        path: "{{ muster_copy.path }}"
        state: absent
      when: muster_copy.path is defined
      check_mode: false
      changed_when: false
