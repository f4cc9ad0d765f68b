//! The metric families of the relays of outboxes.

use super::text::{Labelled, Text, counter, gauge, label};
use crate::OutboxMetrics;

impl Text {
    pub(super) fn outboxes(&mut self, metrics: &[OutboxMetrics]) {
        let mut outboxes = Vec::new();
        for outbox in metrics {
            let labels = vec![label("outbox", &outbox.name)];
            outboxes.push(Labelled { labels, metrics: outbox });
        }

        let family = counter("dchan_outbox_relayed_total", "Rows that became jobs or events.");
        self.values(family, &outboxes, |outbox| outbox.relayed);

        let family =
            counter("dchan_outbox_duplicates_total", "Rows whose id or unique key was taken.");
        self.values(family, &outboxes, |outbox| outbox.duplicates);

        let family = gauge(
            "dchan_outbox_oldest_row_seconds",
            "Age of the oldest row without an error, or 0.",
        );
        self.values(family, &outboxes, |outbox| outbox.oldest.as_secs_f64());

        let family = gauge("dchan_outbox_failed_rows", "Rows with an error, up to 100,000.");
        self.values(family, &outboxes, |outbox| outbox.failed);

        let family = gauge(
            "dchan_outbox_fault",
            "1 if the relay cannot use its database or the founders, otherwise 0.",
        );
        self.values(family, &outboxes, |outbox| u8::from(outbox.fault.is_some()));
    }
}
