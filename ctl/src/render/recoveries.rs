//! Records of failovers, and drills.
