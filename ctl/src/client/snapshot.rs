//! Downloads a backup.
