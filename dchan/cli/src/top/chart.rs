//! Small charts of the last hour, made of characters.

/// A history has one value for each minute.
pub(super) const VALUES_PER_HOUR: usize = 60;

/// Draws the values of the last hour, the newest last, with `width` characters. Minutes before the first value stay empty.
///
/// A full bar stands for the highest value, but at least for `min_top`, so that small fluctuations look small.
pub(super) fn chart(past: &[f64], min_top: f64, width: usize) -> String {
    let last_hour = &past[past.len().saturating_sub(VALUES_PER_HOUR)..];
    let top = last_hour.iter().copied().fold(min_top, f64::max);
    let missing_minutes = VALUES_PER_HOUR - last_hour.len();

    let mut text = String::new();
    for column in 0..width {
        // A column shows the mean of its minutes. The values begin only after the missing minutes.
        let start_minute = column * VALUES_PER_HOUR / width;
        let end_minute = (column + 1) * VALUES_PER_HOUR / width;
        let start = start_minute.saturating_sub(missing_minutes);
        let end = end_minute.saturating_sub(missing_minutes);

        let values = &last_hour[start..end];
        if values.is_empty() {
            text.push(' ');
        } else {
            text.push(block(mean(values), top));
        }
    }

    text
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

    // The blocks have the code points from U+2581 on, in the order of their height.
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
