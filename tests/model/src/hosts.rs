//! Sets of up to eight hosts, one bit each.

/// The set that contains only `host`.
pub(crate) fn only(host: u8) -> u8 {
    1 << host
}

/// The hosts of a set in ascending order.
pub(crate) fn members(set: u8) -> impl Iterator<Item = u8> {
    (0..8).filter(move |host| set & only(*host) != 0)
}

/// Whether `set` contains a majority of `voters`.
pub(crate) fn has_majority(set: u8, voters: u8) -> bool {
    (set & voters).count_ones() > voters.count_ones() / 2
}
