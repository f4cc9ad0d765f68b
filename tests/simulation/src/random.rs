//! Random choices from the thread's generator, which a run seeds once. The library draws from it, too.

/// Returns `true` with this probability.
pub(crate) fn chance(probability: f64) -> bool {
    fastrand::f64() < probability
}

/// Returns one of the choices, of which there must be at least one.
pub(crate) fn pick<T: Copy>(choices: &[T]) -> T {
    choices[fastrand::usize(..choices.len())]
}
