//! The library, as applications use it.

mod handbook;
mod node;
mod queue;
mod testing;
