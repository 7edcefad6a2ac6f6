//! The pages and assets of the web dashboard.

#![forbid(unsafe_code)]
