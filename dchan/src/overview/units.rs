//! Compact formatting of numbers and durations, as used by `dchan top`, the web page and the descriptions of problems.

/// Formats a number in at most 4 characters: `7.1`, `412`, `1.2k`, `100k`.
pub fn short(number: f64) -> String {
    let mut rest = number;
    for unit in ["", "k", "M", "G"] {
        // The limits lie where rounding would add a digit: 999.5 to `1000`, and 9.95 to `10.0`.
        if rest < 999.5 {
            return if rest < 9.95 && rest % 1.0 != 0.0 {
                format!("{rest:.1}{unit}")
            } else {
                format!("{rest:.0}{unit}")
            };
        }
        rest /= 1000.0;
    }
    "many".into()
}

/// Formats a duration given in seconds: `14 s`, `3 min`, `3.2 h`, `12 d`.
pub fn time(seconds: f64) -> String {
    if seconds < 59.5 {
        format!("{seconds:.0} s")
    } else if seconds < 3600.0 {
        format!("{:.0} min", (seconds / 60.0).floor().max(1.0))
    } else if seconds < 86_400.0 {
        format!("{} h", short(seconds / 3600.0))
    } else {
        format!("{:.0} d", (seconds / 86_400.0).floor())
    }
}

/// Formats a duration given in milliseconds: `7.5 ms`, `480 ms`, `1.2 s`.
pub fn millis(time: f64) -> String {
    if time < 999.5 {
        format!("{} ms", short(time))
    } else {
        format!("{} s", short(time / 1000.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_times_have_few_characters() {
        let numbers = [0.0, 0.04, 7.1, 9.96, 412.0, 999.6, 1240.0, 100_000.0, 28_400_000.0];
        let shown = ["0", "0.0", "7.1", "10", "412", "1.0k", "1.2k", "100k", "28M"];
        assert_eq!(numbers.map(short), shown);
        let times = [0.0, 14.2, 59.7, 200.0, 11_500.0, 86_399.0, 1_100_000.0];
        assert_eq!(times.map(time), ["0 s", "14 s", "1 min", "3 min", "3.2 h", "24 h", "12 d"]);
        assert_eq!([0.3, 480.0, 1200.0].map(millis), ["0.3 ms", "480 ms", "1.2 s"]);
    }
}
