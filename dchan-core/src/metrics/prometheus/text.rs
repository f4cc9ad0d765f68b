//! Writes lines in the text format of Prometheus.
//!
//! A *family* is all that has one metric name: a help text, a type, and any number of samples. A *sample* is one value,
//! which its *labels* distinguish from the other samples of the family.

use std::{
    collections::BTreeMap,
    fmt::{self, Display, Write},
    time::Duration,
};

use crate::{
    metrics::{Durations, Histogram},
    text::{self, TextForm},
};

/// The description of a family.
#[derive(Clone, Copy)]
pub(super) struct Family<'a> {
    pub(super) name: &'a str,
    /// The type, as the format writes it.
    kind: &'static str,
    help: &'a str,
}

/// Describes a family whose values only increase.
pub(super) fn counter<'a>(name: &'a str, help: &'a str) -> Family<'a> {
    Family { name, kind: "counter", help }
}

/// Describes a family whose values can increase and decrease.
pub(super) fn gauge<'a>(name: &'a str, help: &'a str) -> Family<'a> {
    Family { name, kind: "gauge", help }
}

/// Describes a family of histograms.
pub(super) fn histogram<'a>(name: &'a str, help: &'a str) -> Family<'a> {
    Family { name, kind: "histogram", help }
}

/// The name and the value of a label.
pub(super) type Label<'a> = (&'static str, &'a dyn Display);

pub(super) fn label<'a>(name: &'static str, value: &'a dyn Display) -> Label<'a> {
    (name, value)
}

/// Returns `labels` followed by one more.
pub(super) fn with_label<'a>(labels: &[Label<'a>], last: Label<'a>) -> Vec<Label<'a>> {
    let mut all = labels.to_vec();
    all.push(last);
    all
}

/// The metrics of one peer, channel, queue, worker or server, with the labels that identify it.
pub(super) struct Labelled<'a, T> {
    pub(super) labels: Vec<Label<'a>>,
    pub(super) metrics: &'a T,
}

impl<'a, T> Labelled<'a, T> {
    /// Wraps metrics that need no labels, because a node has them only once.
    pub(super) fn bare(metrics: &'a T) -> Self {
        Self { labels: Vec::new(), metrics }
    }
}

/// The text that is being written.
#[derive(Default)]
pub(super) struct Text(String);

impl Text {
    /// Writes a family that has a single value without labels.
    pub(super) fn single(&mut self, family: Family<'_>, value: impl Display) {
        self.begin(family);
        self.sample(family.name, &[], value);
    }

    /// Writes a family with one value for each of `sources`.
    pub(super) fn values<T, V: Display>(
        &mut self,
        family: Family<'_>,
        sources: &[Labelled<'_, T>],
        value_of: impl Fn(&T) -> V,
    ) {
        self.begin(family);
        for source in sources {
            self.sample(family.name, &source.labels, value_of(source.metrics));
        }
    }

    /// Writes a family with one value for each of `sources` that has one.
    pub(super) fn optional_values<T, V: Display>(
        &mut self,
        family: Family<'_>,
        sources: &[Labelled<'_, T>],
        value_of: impl Fn(&T) -> Option<V>,
    ) {
        self.begin(family);
        for source in sources {
            if let Some(value) = value_of(source.metrics) {
                self.sample(family.name, &source.labels, value);
            }
        }
    }

    /// Writes a family with several counts for each of `sources`. The key of a count becomes the value of the
    /// additional label `label_name`.
    pub(super) fn counts<T>(
        &mut self,
        family: Family<'_>,
        sources: &[Labelled<'_, T>],
        label_name: &'static str,
        counts_of: impl Fn(&T) -> &BTreeMap<&'static str, u64>,
    ) {
        self.begin(family);
        for source in sources {
            for (key, count) in counts_of(source.metrics) {
                let labels = with_label(&source.labels, label(label_name, key));
                self.sample(family.name, &labels, count);
            }
        }
    }

    /// Writes a family with one histogram for each of `sources` that has one.
    pub(super) fn histograms<T>(
        &mut self,
        family: Family<'_>,
        sources: &[Labelled<'_, T>],
        durations_of: impl Fn(&T) -> Option<&Durations>,
    ) {
        self.begin(family);
        for source in sources {
            if let Some(durations) = durations_of(source.metrics) {
                let buckets = durations.buckets();
                self.buckets(
                    family.name,
                    &source.labels,
                    buckets,
                    durations.count(),
                    durations.sum(),
                );
            }
        }
    }

    /// Starts a family: writes its help text and its type. All samples of the family must follow directly.
    pub(super) fn begin(&mut self, family: Family<'_>) {
        let Family { name, kind, help } = family;
        self.line(format_args!("# HELP {name} {}", escape(help)));
        self.line(format_args!("# TYPE {name} {kind}"));
    }

    /// Writes one value of the current family, with its labels.
    pub(super) fn sample(&mut self, name: &str, labels: &[Label<'_>], value: impl Display) {
        if labels.is_empty() {
            self.line(format_args!("{name} {value}"));
            return;
        }

        let pairs: Vec<String> = labels.iter().map(format_label).collect();
        self.line(format_args!("{name}{{{}}} {value}", pairs.join(",")));
    }

    /// Writes the samples of one histogram of round trips, in the current family.
    pub(super) fn round_trip_buckets(
        &mut self,
        name: &str,
        labels: &[Label<'_>],
        times: &Histogram,
    ) {
        let buckets = Histogram::BOUNDS.into_iter().zip(times.counts);
        self.buckets(name, labels, buckets, times.count(), times.sum);
    }

    /// Writes the samples of one histogram. `buckets` yields the upper bound of each bucket and its own count.
    /// `total_count` also includes the durations above all bounds.
    fn buckets(
        &mut self,
        name: &str,
        labels: &[Label<'_>],
        buckets: impl Iterator<Item = (Duration, u64)>,
        total_count: u64,
        sum: Duration,
    ) {
        // Prometheus requires cumulative counts: each bucket includes all smaller ones.
        let bucket_name = format!("{name}_bucket");
        let mut cumulative = 0;
        for (bound, count) in buckets {
            cumulative += count;
            let seconds = bound.as_secs_f64();
            self.sample(&bucket_name, &with_label(labels, label("le", &seconds)), cumulative);
        }
        self.sample(&bucket_name, &with_label(labels, label("le", &"+Inf")), total_count);

        self.sample(&format!("{name}_sum"), labels, sum.as_secs_f64());
        self.sample(&format!("{name}_count"), labels, total_count);
    }

    /// Appends one line of text, and ends it.
    fn line(&mut self, line: fmt::Arguments<'_>) {
        // Writing to a string cannot fail.
        let _ = writeln!(self.0, "{line}");
    }

    /// Returns all that was written.
    pub(super) fn into_string(self) -> String {
        self.0
    }
}

/// Returns a label as `name="value"`. The value may come from a peer, so its control characters are escaped too.
fn format_label((name, value): &Label<'_>) -> String {
    let value = value.to_string();
    let escaped = escape(&text::escape(&value, TextForm::Line)).replace('"', "\\\"");
    format!("{name}=\"{escaped}\"")
}

/// Escapes backslashes and line breaks, as the format requires in help texts and labels.
fn escape(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\n', "\\n")
}
