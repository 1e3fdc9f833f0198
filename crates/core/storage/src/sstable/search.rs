//! Interpolation search (Perl, Itai, Avni 1978). Tokens are uniformly distributed, so linear interpolation
//! predicts the position and a short search corrects it. This costs one or two cache misses instead of one
//! per binary search step.

/// Returns the index of the first of `count` sorted items for which `less` is false, using exponential search
/// from `guess`. Correct for any guess, and logarithmic in its error.
#[inline]
pub(crate) fn lower_bound(guess: usize, count: usize, less: impl Fn(usize) -> bool) -> usize {
    // Invariant: `less` holds for the items before `low` and not for those from `high` on.
    let mut low = 0;
    let mut high = count;
    let mut step = 1;

    if guess < count && less(guess) {
        low = guess + 1;
        while low < count {
            let probe = (low + step - 1).min(count - 1);
            if !less(probe) {
                high = probe;
                break;
            }
            low = probe + 1;
            step *= 2;
        }
    } else {
        high = guess.min(count);
        while high > 0 {
            let probe = high.saturating_sub(step);
            if less(probe) {
                low = probe + 1;
                break;
            }
            high = probe;
            step *= 2;
        }
    }

    // The steps have bracketed the result, and a binary search finds it.
    while low < high {
        let middle = low.midpoint(high);
        if less(middle) { low = middle + 1 } else { high = middle }
    }
    low
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lower_bound_is_correct_for_any_guess() {
        for count in 0..40 {
            for bound in 0..=count {
                for guess in (0..count + 3).chain([usize::MAX]) {
                    assert_eq!(lower_bound(guess, count, |i| i < bound), bound, "{count} {bound} {guess}");
                }
            }
        }
    }
}
