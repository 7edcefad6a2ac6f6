//! failovers
