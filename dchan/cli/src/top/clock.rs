//! The time of day that is shown with a snapshot.

/// The time of day, in the time zone of the log.
pub(super) fn now() -> String {
    jiff::Timestamp::now().strftime("%T UTC").to_string()
}
