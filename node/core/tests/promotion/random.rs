//! The only source of randomness. It is defined here, so that recorded seeds do not depend on the version of a library.

/// A 64-bit linear congruential generator, of which the high bits are used.
pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Self {
        let mut random = Self(seed);
        // Consecutive seeds must not give related sequences.
        for _ in 0..3 {
            random.0 ^= random.next();
        }
        random
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        self.0 >> 33
    }

    pub fn below(&mut self, limit: usize) -> usize {
        usize::try_from(self.next()).unwrap() % limit
    }

    pub fn percent(&mut self, chance: u64) -> bool {
        chance >= 100 || (chance > 0 && self.next() % 100 < chance)
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }
}
