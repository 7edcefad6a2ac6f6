//! Sizes in binary units, rounded down, as `musterctl` and the dashboard show them.

/// The units above a byte and their powers of two, the largest first.
const UNITS: [(u32, &str); 4] = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];

/// The largest of `units` of which there are at least `least`.
fn unit(bytes: u64, units: &[(u32, &'static str)], least: u64) -> (u32, &'static str) {
    units.iter().copied().find(|(shift, _)| bytes >> shift >= least).unwrap_or((0, "B"))
}

/// Returns a size in the largest unit up to GiB that leaves two digits.
#[must_use]
pub fn whole(bytes: u64) -> (u64, &'static str) {
    let (shift, unit) = unit(bytes, &UNITS[1..], 10);
    (bytes >> shift, unit)
}

/// Formats a size in its largest unit, to a tenth.
#[must_use]
pub fn with_tenths(bytes: u64) -> String {
    let (shift, unit) = unit(bytes, &UNITS, 1);
    match (bytes >> shift, ((u128::from(bytes) * 10) >> shift) % 10) {
        (whole, 0) => format!("{whole} {unit}"),
        (whole, tenths) => format!("{whole}.{tenths} {unit}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_size_keeps_two_digits() {
        let sizes = [0, 10_239, 10_240, 20 << 40].map(whole);
        assert_eq!(sizes, [(0, "B"), (10_239, "B"), (10, "KiB"), (20_480, "GiB")]);
    }

    #[test]
    fn tenths_are_rounded_down_and_omitted_if_zero() {
        let sizes = [1023, 1024, 2047, 3 << 39, u64::MAX].map(with_tenths);
        assert_eq!(sizes, ["1023 B", "1 KiB", "1.9 KiB", "1.5 TiB", "16777215.9 TiB"]);
    }
}
