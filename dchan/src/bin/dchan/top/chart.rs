//! Small charts of the last hour, made of characters.

/// How many values an hour has.
const VALUES_PER_HOUR: usize = 60;

/// Draws the values of the last hour, the newest last, with `width` characters. One that reaches the top is at least
/// `least`: below that, a wave looks small, as it is. Minutes before the first value stay empty.
pub(super) fn chart(past: &[f64], least: f64, width: usize) -> String {
    let past = &past[past.len().saturating_sub(VALUES_PER_HOUR)..];
    let top = past.iter().copied().fold(least, f64::max);
    let missing = VALUES_PER_HOUR.saturating_sub(past.len());
    let column = |at: usize| {
        let minutes = (at * VALUES_PER_HOUR / width)..((at + 1) * VALUES_PER_HOUR / width);
        let known = minutes.start.saturating_sub(missing)..minutes.end.saturating_sub(missing);
        past.get(known).filter(|values| !values.is_empty())
    };
    (0..width)
        .map(|at| column(at).map_or(' ', |values| block(mean(values), top)))
        .collect()
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

/// One of the eight blocks `▁` to `█`, the highest for `top`.
fn block(value: f64, top: f64) -> char {
    let eighths = if top > 0.0 {
        (value / top * 8.0).ceil().clamp(1.0, 8.0)
    } else {
        1.0
    };
    char::from_u32(0x2580 + eighths as u32).unwrap_or(' ')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chart_shows_an_hour() {
        let rising: Vec<f64> = (1..=60).map(f64::from).collect();
        assert_eq!(chart(&rising, 0.0, 8), "▁▂▃▄▅▆▇█");
        assert_eq!(chart(&rising, 600.0, 8), "▁▁▁▁▁▁▁▁");
        assert_eq!(chart(&rising, 0.0, 60).chars().count(), 60);
        assert_eq!(chart(&rising[50..], 0.0, 6), "     █");
        assert_eq!(chart(&[0.0; 60], 0.0, 3), "▁▁▁");
        assert_eq!(chart(&[], 0.0, 3), "   ");
    }
}
