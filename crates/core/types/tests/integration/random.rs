//! Tests of the seeded random numbers.

use dunlin_types::random::SeededRng;

/// The simulator's kept seeds reproduce their failures only with this sequence.
#[test]
fn sequence_of_a_seed_does_not_change() {
    let mut stream = SeededRng::new(7, 1_u64);
    assert_eq!(std::iter::repeat_with(|| stream.random()).nth(9), Some(0xd877_fb11_f808_1901));
}

#[test]
fn draws_have_the_means_of_their_distributions() {
    let mean = |draw: fn(&mut SeededRng) -> u64| {
        let mut stream = SeededRng::new(7, 1_u64);
        (0..10_000).map(|_| draw(&mut stream)).sum::<u64>() / 10_000
    };
    assert!(mean(|stream| stream.below(1000)).abs_diff(500) < 15);
    assert!(mean(|stream| 1000 * u64::from(stream.chance(0.3))).abs_diff(300) < 15);
    assert!(mean(|stream| stream.heavy_tail(100, 800)).abs_diff(100 + 700 / 7) < 15);
}
