//! Finds the numbers that a job cannot carry. Those of PostgreSQL have any precision, and those of a job have 64 bits.

use dchan_report::internal::{fits_64_bits, numbers_in};

/// A float reproduces each decimal number with this many digits.
const EXACT_DIGITS: usize = f64::DIGITS as usize;

/// How the numbers of a row arrive in its job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Precision {
    Exact,
    Rounded,
}

/// Checks all numbers in valid JSON, and returns the text for the column `error` if an integer would change.
///
/// An integer is often an id, and then names something else. A long fraction is what any division in SQL returns. A
/// long integer that a float reproduces passes, because that is how `jsonb` writes a float such as `1e30`.
pub(crate) fn check(json: &str) -> Result<Precision, String> {
    let mut precision = Precision::Exact;
    for number in numbers_in(json) {
        precision = precision.max(check_number(number)?);
    }
    Ok(precision)
}

fn check_number(number: &str) -> Result<Precision, String> {
    // `jsonb` writes no exponents, but a column of the type `json` keeps them.
    let has_exponent = number.contains(['e', 'E']);
    let is_short = number.len() <= EXACT_DIGITS && !has_exponent;
    if is_short || fits_64_bits(number) || is_shortest_float(number) {
        return Ok(Precision::Exact);
    }

    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let is_integer = !has_exponent && fraction.bytes().all(|digit| digit == b'0');
    if is_integer && !fits_64_bits(whole) {
        let digits = whole.trim_start_matches('-').len();
        return Err(format!(
            "`job` has an integer of {digits} digits that would be rounded: expected at most 64 bits, or a string"
        ));
    }
    Ok(Precision::Rounded)
}

/// Returns whether a worker that prints the nearest float gets this number back.
fn is_shortest_float(number: &str) -> bool {
    let Some(float) = number.parse().ok().and_then(serde_json::Number::from_f64) else {
        return false;
    };
    significant_digits(number).eq(significant_digits(&float.to_string()))
}

fn significant_digits(number: &str) -> impl Iterator<Item = u8> {
    let (mantissa, _) = number.split_once(['e', 'E']).unwrap_or((number, ""));
    mantissa.trim_matches(['-', '0', '.']).bytes().filter(u8::is_ascii_digit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_that_come_back_are_exact() {
        for json in [
            "[18446744073709551615, -9223372036854775808, true, false]",
            "[19.990000000000000000, 0.000000000000000000, 0.30000000000000004]",
            "[25000000000000000000, -602214076000000000000000, 1E+300, 5e-324]",
            r#"{"25000000000000000001": "ü\"25000000000000000001"}"#,
        ] {
            assert_eq!(check(json), Ok(Precision::Exact), "{json}");
        }
    }

    #[test]
    fn long_fractions_are_rounded() {
        for json in ["[1234567890.12345678, 1]", "9007199254740993.0", "1e-400"] {
            assert_eq!(check(json), Ok(Precision::Rounded), "{json}");
        }
    }

    #[test]
    fn integers_that_would_change_are_refused() {
        for json in [
            "18446744073709551616",
            "-9223372036854775809",
            "25000000000000000001.00",
            r#"{"a\\": [0.33333333333333333333, {"b": 25000000000000000001}]}"#,
        ] {
            assert!(check(json).is_err(), "{json}");
        }
    }
}
