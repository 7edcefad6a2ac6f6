"""The product campaign: faults and operations against databases, jobs and their clients (docs/internals/soak.md)."""
