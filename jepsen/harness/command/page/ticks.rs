//! Chooses round values for the ticks of an axis.

/// Returns the smallest step of 1, 2 or 5 times a power of ten that divides `range` into at most `count` parts.
pub(super) fn step(range: f64, count: u32) -> f64 {
    let least = range / f64::from(count);
    let power = 10f64.powf(least.log10().floor());
    [1.0, 2.0, 5.0].map(|factor| factor * power).into_iter().find(|step| *step >= least).unwrap_or(10.0 * power)
}

/// Returns the multiples of `step` from `from` to `to`, both included.
pub(super) fn between(from: f64, to: f64, step: f64) -> impl Iterator<Item = f64> {
    ((from / step).ceil() as i64..=(to / step).floor() as i64).map(move |number| number as f64 * step)
}

/// Formats a tick with as many decimal places as `step` needs.
pub(super) fn label(value: f64, step: f64) -> String {
    // The margin absorbs the rounding error of the logarithm.
    let places = (-step.log10() - 1e-9).ceil().max(0.0) as usize;
    format!("{value:.places$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(from: f64, to: f64, count: u32) -> Vec<String> {
        let step = step(to - from, count);
        between(from, to, step).map(|value| label(value, step)).collect()
    }

    #[test]
    fn ticks_are_round_and_inside_the_range() {
        assert_eq!(labels(0.0, 61.0, 4), ["0", "20", "40", "60"]);
        assert_eq!(labels(0.0, 14_400.0, 3), ["0", "5000", "10000"]);
        assert_eq!(labels(12.0031, 12.0062, 4), ["12.004", "12.005", "12.006"]);
    }
}
