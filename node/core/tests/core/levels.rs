//! The feature levels that the agents of the releases report.

pub const V0_1: u32 = 2;
pub const V0_1B: u32 = 7;
/// No agent reports this one: `muster recover` of 0.2.0 has activated it.
pub const RECOVERED: u32 = 9;
pub const V0_2: u32 = 13;
pub const V0_4: u32 = 15;
pub const V0_5: u32 = 18;
pub const V0_6: u32 = 19;
