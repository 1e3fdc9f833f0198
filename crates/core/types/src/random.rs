//! Seeded pseudo-random numbers, for workloads and simulations that must be reproducible.

/// A seeded random number generator: xoshiro256++ (Blackman, Vigna 2019), seeded by splitmix64.
#[derive(Clone, Debug)]
pub struct SeededRng([u64; 4]);

impl SeededRng {
    /// Creates the generator for one `purpose` of a run; each purpose gets its own sequence from the run's
    /// `seed`.
    pub fn new(seed: u64, purpose: impl Into<u64>) -> SeededRng {
        let mut mixer = seed ^ purpose.into().wrapping_mul(0x9e37_79b9_7f4a_7c15);
        SeededRng([(); 4].map(|()| splitmix(&mut mixer)))
    }

    /// Returns 64 random bits.
    pub fn random(&mut self) -> u64 {
        let s = &mut self.0;
        let result = s[0].wrapping_add(s[3]).rotate_left(23).wrapping_add(s[0]);
        let shifted = s[1] << 17;
        s[2] ^= s[0];
        s[3] ^= s[1];
        s[1] ^= s[2];
        s[0] ^= s[3];
        s[2] ^= shifted;
        s[3] = s[3].rotate_left(45);
        result
    }

    /// Returns a uniform value in `0..bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.random()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns a uniform value in `from..to`, or `from` if that range is empty.
    pub fn between(&mut self, from: u64, to: u64) -> u64 {
        from + self.below(to.saturating_sub(from))
    }

    /// Returns true with the given probability.
    pub fn chance(&mut self, probability: f64) -> bool {
        self.unit() < probability
    }

    /// Returns a value that is usually near `from` and rarely near `to`, using the sixth power of a uniform
    /// draw.
    #[expect(clippy::cast_possible_truncation, reason = "drops the fraction")]
    pub fn heavy_tail(&mut self, from: u64, to: u64) -> u64 {
        from + (to.saturating_sub(from) as f64 * self.unit().powi(6)) as u64
    }

    /// Returns a uniformly chosen element of `items`.
    #[expect(clippy::cast_possible_truncation, reason = "the result is an index")]
    pub fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len() as u64) as usize]
    }

    /// Returns a uniform value in `0.0..1.0`.
    fn unit(&mut self) -> f64 {
        (self.random() >> 11) as f64 / (1u64 << 53) as f64
    }
}

/// Advances `state` and returns the next splitmix64 value (Steele, Lea, Flood 2014).
pub fn splitmix(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut z = *state;
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draws_stay_in_bounds() {
        let mut stream = SeededRng::new(7, 1_u64);
        for _ in 0..1000 {
            assert!(stream.below(3) < 3);
            assert!((5..9).contains(&stream.between(5, 9)));
            assert!((10..=20).contains(&stream.heavy_tail(10, 20)));
        }
        assert_eq!(stream.below(0), 0);
        assert!(!stream.chance(0.0) && stream.chance(1.0));
    }
}
