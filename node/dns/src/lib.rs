//! The DNS server for service discovery.

#![forbid(unsafe_code)]
