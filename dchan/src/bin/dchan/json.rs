//! Converts messages of any type to and from JSON.

mod answer;
mod text;
mod value;

pub(crate) use self::{answer::JsonAnswer, text::Text, value::Json};
