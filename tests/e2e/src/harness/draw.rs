use std::time::Duration;

/// A seeded PRNG: Knuth's linear congruential generator. The numbers must be well mixed, but need
/// not be unpredictable.
#[derive(Clone, Debug, Default)]
pub struct Draw(pub u64);

impl Draw {
    /// Returns a number below `end`.
    pub fn below(&mut self, end: u64) -> u64 {
        self.next() % end
    }

    /// Returns a duration between `from` and `to`.
    pub fn between(&mut self, from: Duration, to: Duration) -> Duration {
        from + (to - from).mul_f64(self.next() as f64 / (1_u64 << 31) as f64)
    }

    /// Returns a number below 2³¹.
    fn next(&mut self) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        self.0 >> 33
    }
}
