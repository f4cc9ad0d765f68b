//! Writes sizes for people.

use std::fmt;

/// A number of bytes, which is shown as `512 B`, `3.5 MiB` or `150 MiB`.
#[derive(Clone, Copy, Debug)]
pub struct ByteSize(pub u64);

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut size = self.0 as f64;
        let mut unit = "B";
        for larger in ["KiB", "MiB", "GiB", "TiB"] {
            if size >= 1024.0 {
                size /= 1024.0;
                unit = larger;
            }
        }

        let decimals: usize = if size < 10.0 && unit != "B" { 1 } else { 0 };
        write!(f, "{size:.decimals$} {unit}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_has_its_largest_unit() {
        let shown = [0, 1023, 1024, 7 << 19, 150 << 20].map(|bytes| ByteSize(bytes).to_string());
        assert_eq!(shown, ["0 B", "1023 B", "1.0 KiB", "3.5 MiB", "150 MiB"]);
    }
}
