//! Tests that run the `muster` executable.

mod foreground;
mod smoke;
