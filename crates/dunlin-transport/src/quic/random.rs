//! Random numbers from the operating system, for connection ids and jitter.

use std::time::Duration;

/// Shortens `delay` at random by up to half.
pub(super) fn jittered(delay: Duration) -> Duration {
    let fraction = (random_u64() >> 11) as f64 / (1u64 << 53) as f64;
    delay.mul_f64(1.0 - fraction / 2.0)
}

/// Returns 64 random bits.
pub(super) fn random_u64() -> u64 {
    let mut bytes = [0; 8];
    rustls::crypto::aws_lc_rs::default_provider()
        .secure_random
        .fill(&mut bytes)
        .expect("the operating system provides random bytes");
    u64::from_le_bytes(bytes)
}
