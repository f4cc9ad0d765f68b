//! What the crate `dchan` uses of this one. It is not part of the public API, and can change in any release.

pub use crate::{
    at::{change_everywhere, change_reason_at, nodes_with_queues},
    keepers::{FOR_ALL, OWN},
    moving::replicate_everywhere,
    queues::Queues,
    stranded::{Announcer, forget_stranded_jobs, stranded_jobs},
};
// Only the tests of `dchan` use these, to stage what a program or another release would do.
pub use crate::{
    home::{Home, Pause, Unstored},
    keepers::{Keepers, RETRY_DELAY},
    open::Settings,
    push::Refusal,
    service::{Answer, Forget, Pushed, QUEUES, Request, Timeouts, ask_only},
};
