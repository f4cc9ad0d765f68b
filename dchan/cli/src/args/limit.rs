//! The values of the options that take a number or `none`.

use bytesize::ByteSize;
use dchan_jobs::internal::BASE_MEMORY;

/// `None` lifts the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limit(pub(crate) Option<u64>);

impl Limit {
    /// Parses a number of jobs.
    pub(super) fn jobs(text: &str) -> Result<Self, &'static str> {
        let text = text.trim();
        if text.eq_ignore_ascii_case("none") {
            return Ok(Self(None));
        }

        match text.parse() {
            Ok(jobs) if jobs > 0 => Ok(Self(Some(jobs))),
            _ => Err("expected a number of jobs from 1 on, or `none`"),
        }
    }

    /// Parses a size such as `2GiB`, `500 MB` or `512Mi`. A number without a unit is in bytes.
    pub(super) fn memory(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text.eq_ignore_ascii_case("none") {
            return Ok(Self(None));
        }

        match text.parse() {
            Ok(ByteSize(bytes)) if bytes >= BASE_MEMORY => Ok(Self(Some(bytes))),
            _ => {
                let least = BASE_MEMORY / 1_000_000;
                Err(format!(
                    "expected a size of at least {least}MB, such as 500MB or 2GiB, or `none`"
                ))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sizes_of_the_manual_have_their_values() {
        for (text, bytes) in [("2GiB", Some(2 << 30)), ("500MB", Some(500_000_000)), ("none", None)]
        {
            assert_eq!(Limit::memory(text), Ok(Limit(bytes)), "{text}");
        }
    }

    #[test]
    fn a_size_has_a_decimal_or_a_binary_unit() {
        let bytes = ["150MB", "150 mb\r", "150000000", "1.5GiB", "512Mi", "None"]
            .map(|text| Limit::memory(text).unwrap().0);
        let decimal = Some(150_000_000);
        assert_eq!(bytes, [decimal, decimal, decimal, Some(3 << 29), Some(512 << 20), None]);
        for wrong in ["", "0", "150", "-1GB", "GB", "1,5GB", "2 GiBs", "nan", "inf", "80%"] {
            assert!(Limit::memory(wrong).is_err(), "{wrong}");
        }
    }
}
