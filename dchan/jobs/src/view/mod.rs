//! What nodes announce through their tags in the view: whether they store queues, and how much memory they may use.

pub(crate) mod budget;
pub(crate) mod tags;
