//! Finds the numbers in JSON as they are written. A parser reveals a number only after it has rounded it.

/// Returns the text of each number in valid JSON.
pub fn numbers_in(json: &str) -> impl Iterator<Item = &str> {
    let mut rest = json;
    std::iter::from_fn(move || {
        loop {
            let start = rest.bytes().position(|byte| matches!(byte, b'"' | b'-' | b'0'..=b'9'))?;
            rest = &rest[start..];
            if let Some(string) = rest.strip_prefix('"') {
                rest = skip_string(string);
                continue;
            }

            let len = rest
                .bytes()
                .take_while(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E'))
                .count();
            let number = &rest[..len];
            rest = &rest[len..];
            return Some(number);
        }
    })
}

/// Returns whether a number is written as an integer that a message can carry.
pub fn fits_64_bits(number: &str) -> bool {
    number.parse::<u64>().is_ok() || number.parse::<i64>().is_ok()
}

/// Refuses valid JSON with an integer that would arrive as a float. An error follows the name of the message.
///
/// That includes a round one, such as 10^23, for which a receiver in Python would get a float of another value.
pub fn check_integers(json: &str) -> Result<(), String> {
    for number in numbers_in(json) {
        let is_integer = !number.contains(['.', 'e', 'E']);
        if is_integer && !fits_64_bits(number) {
            let digits = number.trim_start_matches('-').len();
            return Err(format!(
                "has an integer of {digits} digits that would become a float: expected at most 64 bits. Write it as a \
                 string, or with `.0` if it may be rounded"
            ));
        }
    }
    Ok(())
}

/// Returns what follows the closing quote.
fn skip_string(mut rest: &str) -> &str {
    while let Some((before, after)) = rest.split_once('"') {
        rest = after;
        let backslashes = before.bytes().rev().take_while(|byte| *byte == b'\\').count();
        if backslashes.is_multiple_of(2) {
            break;
        }
    }
    rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digits_in_strings_are_no_numbers() {
        let json = r#"{"1\"2": [-3.5e+4, true, "ü5\\", 6], "7": null}"#;
        assert_eq!(Vec::from_iter(numbers_in(json)), ["-3.5e+4", "6"]);
    }
}
