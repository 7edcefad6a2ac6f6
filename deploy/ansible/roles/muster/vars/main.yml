---
muster_ctl: [musterctl, --endpoint, "unix:/run/muster/api.sock", --timeout, "{{ muster_apply_timeout }}", --yes]
# Secrets cannot be read back, so this file on the control host records a checksum of each value that was set.
muster_checksum_file: /var/lib/muster-ansible-secrets
