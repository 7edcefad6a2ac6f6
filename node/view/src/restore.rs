//! Disaster recovery.
