//! The tables of topics and subscriptions.

use dchan::overview::{
    ChannelRow, SubscriptionRow, TopicRow,
    units::{short, time},
};

use super::{
    grid::{Column, Grid},
    look::Capabilities,
    row::{Cell, Row, Target},
    tables::counted_title,
    text::escaped,
};

pub(super) const TOPICS: [Column; 3] = [
    Column::number("published", "published", 9, 0),
    Column::number("no subscriber", "unrouted", 13, 1),
    Column::number("last", "published_ago", 10, 2),
];
const SUBSCRIPTIONS: [Column; 2] =
    [Column::text("queue", "queue", 16, 1), Column::number("missed", "missed", 6, 0)];

pub(super) fn topic_row(topic: &TopicRow, terminal: Capabilities) -> Row {
    let cells = vec![
        Cell::number(topic.published as f64, short),
        Cell::number(topic.unrouted as f64, short),
        Cell::number(topic.published_ago, |seconds| format!("{} ago", time(seconds))),
    ];
    Row::new(escaped(&topic.name, terminal), cells, Target::Other(format!("topic/{}", topic.name)))
}

/// The table of the subscriptions of these queues.
pub(super) fn subscriptions(queues: &[ChannelRow], terminal: Capabilities) -> Grid {
    let mut rows = Vec::new();
    let mut total: usize = 0;
    for queue in queues {
        total = total.saturating_add(queue.dispatch.subscription_count);
        for subscription in &queue.dispatch.subscriptions {
            rows.push(subscription_row(&queue.name, subscription, terminal));
        }
    }

    Grid::new(counted_title("SUBSCRIPTIONS", rows.len(), total), &SUBSCRIPTIONS, rows)
}

fn subscription_row(queue: &str, subscription: &SubscriptionRow, terminal: Capabilities) -> Row {
    // The count does not apply to a subscription that can miss nothing, unless it could do so earlier.
    let missed = if subscription.may_miss || subscription.missed > 0 {
        Cell::number(subscription.missed as f64, short)
    } else {
        Cell::text("")
    };

    let cells = vec![Cell::text(escaped(queue, terminal)), missed];
    let target = Target::Other(format!("subscription/{}", subscription.pattern));
    Row::new(escaped(&subscription.pattern, terminal), cells, target)
}
