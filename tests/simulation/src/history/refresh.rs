//! What happens to the jobs with `until_begun`. The numbers of changes and of attempts rise together.

use dchan::JobId;

#[derive(Clone, Copy, Debug)]
pub(crate) enum RefreshEvent {
    /// The push for a change of a page has succeeded.
    Confirmed {
        page: u8,
        change: u64,
        is_known: bool,
    },
    Began {
        page: u8,
        job: JobId,
        number: u64,
    },
}
