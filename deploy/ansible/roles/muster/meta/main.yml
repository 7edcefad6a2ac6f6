---
galaxy_info:
  role_name: muster
  author: The Muster maintainers
  description: Installs and upgrades Muster, forms a cluster, and applies its secrets and services
  license: Apache-2.0
  min_ansible_version: "2.14"
  platforms:
    - name: Debian
      versions: [bookworm, trixie]
    - name: Ubuntu
      versions: [jammy, noble]
    - name: EL
      versions: ["9"]
dependencies: []
