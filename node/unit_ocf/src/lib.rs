//! How others declare services on a host. It is read here for whoever imports, checks or runs them; nothing is started.

#![forbid(unsafe_code)]

pub mod agent;
pub mod unit;
