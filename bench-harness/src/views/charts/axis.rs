//! An axis of a chart. It converts numbers to positions, and chooses the numbers that are written beside it.

use std::ops::Range;

/// How numbers are spaced along an axis.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Scale {
    /// A linear axis from 0 to a round number.
    Linear,
    /// A linear axis from 0 to the last point in time, which need not be a round number. So if a line stops
    /// before the end of the axis, data is missing.
    Time,
    /// A logarithmic axis between two round numbers. Numbers below the lower one, zero included, are drawn at
    /// the beginning of the axis.
    Log,
    /// An axis for quantiles from the median to the highest that is known, but at least to 0.9. The ranges
    /// from 90 % to 99 %, from 99 % to 99.9 % and so on all have the same width.
    Quantile,
}

/// An axis with its range, which encloses all data.
#[derive(Clone, Debug)]
pub(super) struct Axis {
    /// What a horizontal axis shows. Empty if its ticks or the chart's title say that.
    pub(super) label: &'static str,
    scale: Scale,
    min: f64,
    max: f64,
    ticks: Vec<(f64, String)>,
}

/// Before the ticks of an axis are chosen, positive numbers are clamped to `LEAST..=MOST`. Only a damaged
/// report has more extreme numbers, and choosing ticks for them could fail.
const LEAST: f64 = 1e-3;
const MOST: f64 = 1e15;

/// Ticks divide a linear axis into at most this many parts. More would not fit on a phone.
const STEPS_MAX: f64 = 5.0;

/// On a logarithmic axis the highest number is at least this many times the lowest. On a shorter axis, noise
/// would look important.
const RATIO_MIN: f64 = 3.9;

/// If the highest number on a logarithmic axis is at most this many times the lowest, the axis has ticks not
/// only at powers of ten, but also at 2 and 5 times these powers.
const RATIO_FINE: f64 = 250.0;

/// Ticks divide a logarithmic axis with a wide range into at most this many parts.
const POWERS_MAX: i32 = 6;

/// A number counts as equal to a tick if they differ by at most this fraction. Otherwise a rounding error
/// could add a needless tick at the end of an axis.
const TICK_TOLERANCE: f64 = 1e-9;

/// The highest quantile that an axis shows.
const QUANTILE_MAX: f64 = 0.9999;

impl Axis {
    /// Makes an axis that is long enough for all `numbers`. `shown` formats the numbers beside the axis.
    pub(super) fn fitted(
        label: &'static str,
        scale: Scale,
        shown: fn(f64) -> String,
        numbers: impl Iterator<Item = f64>,
    ) -> Self {
        let (least, most) = numbers
            .filter(|number| number.is_finite() && *number > 0.0)
            .map(|number| number.clamp(LEAST, MOST))
            .fold((MOST, 0.0_f64), |(least, most), number| (least.min(number), most.max(number)));
        let is_empty = most == 0.0;
        let ticks = match scale {
            Scale::Quantile => quantile_ticks(most),
            Scale::Log if is_empty => vec![1.0, 10.0],
            Scale::Log => logarithmic_ticks(least, most),
            Scale::Linear => evenly_spaced_ticks(if is_empty { 1.0 } else { most }),
            Scale::Time => time_ticks(if is_empty { 1.0 } else { most }),
        };
        let min = ticks[0];
        let last = ticks[ticks.len() - 1];
        let max = if scale == Scale::Quantile { most.clamp(last, QUANTILE_MAX) } else { last };
        let ticks = ticks.into_iter().map(|number| (number, shown(number))).collect();
        Self { label, scale, min, max, ticks }
    }

    /// Keeps only the powers of ten on a logarithmic axis whose ticks would not fit side by side.
    pub(super) fn thinned(mut self) -> Self {
        if self.ticks.len() as f64 > STEPS_MAX {
            self.ticks.retain(|(number, _)| *number == power_of_ten(number.log10().round() as i32));
        }
        self
    }

    /// Returns the coordinate of a number, if the axis runs between these `edges`.
    pub(super) fn place(&self, number: f64, edges: &Range<f64>) -> f64 {
        edges.start + self.position(number) * (edges.end - edges.start)
    }

    /// Returns the position of a number: 0 at the beginning of the axis, 1 at its end.
    fn position(&self, number: f64) -> f64 {
        let position = match self.scale {
            Scale::Linear | Scale::Time => number / self.max,
            Scale::Log => (number.max(self.min) / self.min).log10() / (self.max / self.min).log10(),
            Scale::Quantile => (nines(number) - nines(self.min)) / (nines(self.max) - nines(self.min)),
        };
        position.clamp(0.0, 1.0)
    }

    /// Returns the number at the end of the axis.
    pub(super) fn end(&self) -> f64 {
        self.max
    }

    /// Returns the numbers that are written beside the axis, in ascending order, with their text.
    pub(super) fn ticks(&self) -> &[(f64, String)] {
        &self.ticks
    }
}

/// Returns the distance between ticks on an axis from 0 to `most`: 1, 2 or 5 times a power of ten.
fn tick_distance(most: f64) -> f64 {
    let rough = most / STEPS_MAX;
    let magnitude = 10f64.powf(rough.log10().floor());
    let steps = [1.0, 2.0, 5.0].into_iter().map(|step| step * magnitude);
    steps.into_iter().find(|step| *step >= rough * (1.0 - TICK_TOLERANCE)).unwrap_or(10.0 * magnitude)
}

/// Returns ticks in equal steps, from 0 to the first one that is not below `most`.
fn evenly_spaced_ticks(most: f64) -> Vec<f64> {
    let step = tick_distance(most);
    let steps = (most / step - TICK_TOLERANCE).ceil() as u32;
    (0..=steps).map(|tick| f64::from(tick) * step).collect()
}

/// Returns ticks in equal steps from 0, and a tick at `last`. Ticks whose text would overlap with that of
/// `last` are left out.
fn time_ticks(last: f64) -> Vec<f64> {
    let step = tick_distance(last);
    let ticks = (0..).map(|tick| f64::from(tick) * step).take_while(|time| *time < last - step * 0.4);
    ticks.chain([last]).collect()
}

/// Returns ticks from the last round number that is not above `least` to the first one that is not below
/// `most`. Round numbers are the powers of ten, and on a short axis also 2 and 5 times these powers. A long
/// axis has only every second power of ten, or fewer.
fn logarithmic_ticks(least: f64, most: f64) -> Vec<f64> {
    let (first, last) = (least.log10().floor() as i32, most.log10().ceil() as i32);
    if most / least > RATIO_FINE {
        let every = (last - first + POWERS_MAX - 1) / POWERS_MAX;
        return (first..last + every).step_by(every as usize).map(power_of_ten).collect();
    }
    let round: Vec<_> = (first - 1..=last + 1)
        .flat_map(|power| [1.0, 2.0, 5.0].map(|factor| factor * power_of_ten(power)))
        .collect();
    let begin = round.iter().rposition(|number| *number <= least * (1.0 + TICK_TOLERANCE)).unwrap_or(0);
    let end =
        round.iter().position(|number| *number >= most * (1.0 - TICK_TOLERANCE)).unwrap_or(round.len() - 1);
    match round[end] / round[begin] < RATIO_MIN {
        true => round[begin - 1..=end + 1].to_vec(),
        false => round[begin..=end].to_vec(),
    }
}

/// Returns ticks at 0.5 and 0.9, and at those of 0.99, 0.999 and 0.9999 that are not above `most`.
fn quantile_ticks(most: f64) -> Vec<f64> {
    let further =
        [0.99, 0.999, QUANTILE_MAX].into_iter().filter(|tick| *tick <= most * (1.0 + TICK_TOLERANCE));
    [0.5, 0.9].into_iter().chain(further).collect()
}

fn power_of_ten(power: i32) -> f64 {
    10f64.powi(power)
}

/// Number of nines in a quantile: 2 for 0.99.
fn nines(quantile: f64) -> f64 {
    -(1.0 - quantile.clamp(0.0, QUANTILE_MAX)).log10()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn axis(scale: Scale, numbers: &[f64]) -> Axis {
        Axis::fitted("x", scale, |number| number.to_string(), numbers.iter().copied())
    }

    fn ticks(scale: Scale, numbers: &[f64]) -> Vec<f64> {
        axis(scale, numbers).ticks().iter().map(|(number, _)| *number).collect()
    }

    #[test]
    fn any_value_is_placed_within_the_axis() {
        for scale in [Scale::Linear, Scale::Time, Scale::Log, Scale::Quantile] {
            for numbers in [&[][..], &[0.0], &[7.0], &[0.0, 1e9], &[f64::NAN, 3.0], &[1e-320, f64::MAX]] {
                let axis = axis(scale, numbers);
                for number in [0.0, 0.5, 7.0, 1e12] {
                    let position = axis.position(number);
                    assert!((0.0..=1.0).contains(&position), "{scale:?} {numbers:?}: {number} at {position}");
                }
                assert!((2..=10).contains(&axis.ticks().len()), "{:?}", axis.ticks());
            }
        }
    }

    #[test]
    fn ticks_are_round_numbers_that_enclose_the_data() {
        assert_eq!(
            ticks(Scale::Linear, &[41_000.0]),
            [0.0, 10_000.0, 20_000.0, 30_000.0, 40_000.0, 50_000.0]
        );
        assert_eq!(ticks(Scale::Linear, &[60_000.0]), [0.0, 20_000.0, 40_000.0, 60_000.0]);
        assert_eq!(ticks(Scale::Log, &[800.0, 9_000.0]), [500.0, 1_000.0, 2_000.0, 5_000.0, 10_000.0]);
        assert_eq!(ticks(Scale::Log, &[1_100.0, 1_200.0]), [500.0, 1_000.0, 2_000.0, 5_000.0]);
        assert_eq!(ticks(Scale::Log, &[50.0, 2e6]), [1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7]);
    }

    #[test]
    fn a_time_axis_ends_with_the_data() {
        assert_eq!(ticks(Scale::Time, &[10.0]), [0.0, 2.0, 4.0, 6.0, 8.0, 10.0]);
        assert_eq!(ticks(Scale::Time, &[13.0]), [0.0, 5.0, 10.0, 13.0]);
        assert_eq!(ticks(Scale::Time, &[31.0]), [0.0, 10.0, 20.0, 31.0]);
    }

    #[test]
    fn an_axis_of_quantiles_ends_at_the_last_known_one() {
        assert_eq!(ticks(Scale::Quantile, &[0.5, 0.995]), [0.5, 0.9, 0.99]);
        assert_eq!(axis(Scale::Quantile, &[0.5, 0.995]).position(0.995), 1.0);
    }

    #[test]
    fn p90_p99_and_p99_9_are_evenly_spaced() {
        let axis = axis(Scale::Quantile, &[QUANTILE_MAX]);
        let [median, p90, p99, p99_9] = [0.5, 0.9, 0.99, 0.999].map(|quantile| axis.position(quantile));
        assert_eq!(median, 0.0);
        for room in [p99_9 - p99, 1.0 - p99_9] {
            assert!((room - (p99 - p90)).abs() < 1e-6, "{room}");
        }
    }
}
