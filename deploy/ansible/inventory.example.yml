---
muster:
  hosts:
    n1.example.org: { muster_address: "10.0.0.1:7420", muster_labels: { zone: a } }
    n2.example.org: { muster_address: "10.0.0.2:7420", muster_labels: { zone: b } }
    n3.example.org: { muster_address: "10.0.0.3:7420", muster_labels: { zone: c } }
  vars:
    muster_package: ../../target/packages/muster_0.6.0-1_amd64.deb
