//! The backup file.
