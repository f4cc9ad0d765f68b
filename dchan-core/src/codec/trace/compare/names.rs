//! Compares the names of fields and variants.

use std::fmt;

use super::{Reader, Stop};
use crate::codec::trace::compared_part;

/// The maximum number of names that an error lists.
const MAX_LISTED_NAMES: usize = 8;

/// A location in the receiver's type, used in error messages.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Location {
    /// Outside any named part.
    #[default]
    Whole,
    Field(&'static str, &'static str),
    Nth(&'static str, usize),
    Variant(&'static str, &'static str),
}

/// A difference between names.
pub(super) struct Renamed {
    pub(super) why: String,
    /// False if the receiver's field may simply have several names.
    pub(super) is_certain: bool,
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Whole => f.write_str("the message, or a part of it,"),
            Self::Field(of, field) => write!(f, "`{field}` of `{of}`"),
            Self::Nth(of, field) => write!(f, "field {field} of `{of}`"),
            Self::Variant(of, variant) => write!(f, "what is in `{variant}` of `{of}`"),
        }
    }
}

/// Formats names for the log. A peer may have chosen them.
struct Names<'a>(&'a [&'a str]);

impl fmt::Display for Names<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(")?;
        for (at, name) in self.0.iter().take(MAX_LISTED_NAMES).enumerate() {
            write!(f, "{}{}", if at == 0 { "" } else { ", " }, compared_part(name).escape_debug())?;
        }
        f.write_str(if self.0.len() > MAX_LISTED_NAMES { ", …)" } else { ")" })
    }
}

impl Reader<'_, '_> {
    /// Compares the field names of a struct, if the sender also has a struct at this location. Fails if a field has a
    /// different position at the sender. Names that only one side has are recorded, but are not an error.
    pub(super) fn compare_fields(
        &mut self,
        name: &'static str,
        fields: &'static [&'static str],
    ) -> Result<(), Stop> {
        if !self.is_compared() || self.is_in_text {
            return Ok(());
        }
        let Some((other, sent)) = self.tokens.next_struct() else {
            return Ok(());
        };
        let here = |sent: &&str| fields.iter().position(|field| compared_part(field) == *sent);
        let places: Vec<_> = sent.iter().map(here).collect();
        let text = || {
            let (here, there, other) =
                (Names(fields), Names(&sent), compared_part(other).escape_debug());
            format!("`{name}` has the fields {here} here, and `{other}` {there} there")
        };
        // If a field has aliases at the receiver, all of its names are listed next to each other.
        let in_order = places.iter().flatten().is_sorted_by(|a, b| a < b);
        let at_home = |(at, place): (usize, &Option<usize>)| place.is_none_or(|place| place == at);
        let in_place = sent.len() != fields.len() || places.iter().enumerate().all(at_home);
        if !in_order || !in_place {
            let why = text();
            return Err(self.fail(why));
        }
        let is_certain = places.contains(&None) || other != compared_part(name);
        if self.renamed.as_ref().is_none_or(|renamed| is_certain && !renamed.is_certain)
            && (is_certain || sent.len() != fields.len())
        {
            self.renamed = Some(Renamed { why: text(), is_certain });
        }
        Ok(())
    }

    /// Compares the name of a variant. `sent` is its name at the sender, and `number` is its index.
    ///
    /// Fails without recording a difference if the receiver has no variant with this index. Also fails if the receiver
    /// definitely uses the name for a different index. Other differences are only recorded.
    pub(super) fn compare_variant(
        &mut self,
        name: &'static str,
        variants: &'static [&'static str],
        number: usize,
        sent: &str,
    ) -> Result<(), Stop> {
        let Some(here) = variants.get(number) else {
            // The sender may have a newer type. This variant cannot be decoded, and the others can.
            return Err(Stop);
        };
        let place = variants.iter().position(|variant| compared_part(variant) == sent);
        if place == Some(number) {
            return Ok(());
        }
        let sent = sent.escape_debug();
        let why = format!("variant {number} of `{name}` is `{here}` here, and `{sent}` there");
        // Variants may also have aliases at the receiver. The names of each earlier variant are listed in sorted order.
        let groups = |place: usize| {
            1 + variants[..=place].windows(2).filter(|pair| pair[0] > pair[1]).count()
        };
        match place {
            Some(place) if place < number || groups(place) > number + 1 => Err(self.fail(why)),
            _ => {
                self.renamed.get_or_insert(Renamed { why, is_certain: true });
                Ok(())
            }
        }
    }
}
