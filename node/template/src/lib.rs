//! Templates for the configuration files of tasks.

#![forbid(unsafe_code)]
