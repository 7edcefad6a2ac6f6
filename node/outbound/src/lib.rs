//! The HTTP client for webhooks, identity providers and trace collectors.

#![forbid(unsafe_code)]
