//! Sets and removes the tag that some senders require of their receivers.

use super::App;
use crate::{history::Event, plan::Feature};

pub(super) const TAG: (&str, &str) = ("role", "chosen");

pub(super) fn start(app: &App) {
    if app.plan().has(Feature::Tags) {
        app.process.spawn_work("a change of tags".into(), toggle(app.clone()));
    }
}

/// Ends with the tag set, so that all messages find a receiver.
async fn toggle(app: App) {
    loop {
        app.pause(8000).await;
        app.record(Event::Tagged(true));
        app.expect("set_tags", app.node.set_tags([TAG]).await);
        if !app.pause(8000).await {
            return;
        }
        if app.expect("remove_tags", app.node.remove_tags([TAG.0]).await).is_some() {
            app.record(Event::Tagged(false));
        }
    }
}
