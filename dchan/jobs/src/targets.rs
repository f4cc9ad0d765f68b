//! Log targets. Users filter by them, so a line keeps its target when its code moves to another module.

pub(crate) const ACTIONS: &str = "dchan::actions";
pub(crate) const BACKUP: &str = "dchan::queue::backup";
pub(crate) const LEADER_AGENDA: &str = "dchan::queue::replicated::leader::agenda";
pub(crate) const LEADER_CLOCKS: &str = "dchan::queue::replicated::leader::clocks";
pub(crate) const LEADER_FEEDER: &str = "dchan::queue::replicated::leader::feeder";
pub(crate) const LEADER_SEARCH: &str = "dchan::queue::replicated::leader::search";
pub(crate) const REPLICATED: &str = "dchan::queue::replicated";
pub(crate) const SINGLETON: &str = "dchan::singleton";
