//! The TCP load balancer for published ports.

#![forbid(unsafe_code)]
