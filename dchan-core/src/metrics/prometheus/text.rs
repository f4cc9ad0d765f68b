//! Writes lines in the text format.

use std::{
    fmt::{Display, Write},
    time::Duration,
};

use crate::{
    id::printable,
    metrics::{Durations, Histogram},
};

/// The type of a metric family.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// Writes metric families: the description of a name, and all samples with that name.
#[derive(Default)]
pub(super) struct Text(String);

pub(super) type Label<'a> = (&'static str, &'a dyn Display);

impl Text {
    /// Starts a metric family: writes its type and description. All samples of the family must follow directly.
    pub(super) fn family(&mut self, name: &str, kind: Kind, help: &str) {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        self.line(format_args!("# HELP {name} {}", escaped(help, false)));
        self.line(format_args!("# TYPE {name} {kind}"));
    }

    /// Writes one value of the current family, with its labels.
    pub(super) fn sample(&mut self, name: &str, labels: &[Label<'_>], value: impl Display) {
        let pairs = labels.iter().map(|(label, value)| {
            let value = value.to_string();
            format!("{label}=\"{}\"", escaped(&value, true))
        });
        let pairs = pairs.collect::<Vec<_>>().join(",");
        match pairs.as_str() {
            "" => self.line(format_args!("{name} {value}")),
            pairs => self.line(format_args!("{name}{{{pairs}}} {value}")),
        }
    }

    /// Appends one line of text, and ends it.
    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        // Writing to a string cannot fail.
        let _ = writeln!(self.0, "{line}");
    }

    /// Writes a family that has a single value without labels.
    pub(super) fn one(&mut self, name: &str, kind: Kind, help: &str, value: impl Display) {
        self.family(name, kind, help);
        self.sample(name, &[], value);
    }

    /// Writes the samples of one histogram of round trips.
    pub(super) fn histogram(&mut self, name: &str, label: Label<'_>, histogram: &Histogram) {
        let buckets = Histogram::BOUNDS.into_iter().zip(histogram.counts);
        self.buckets(name, &[label], buckets, histogram.count(), histogram.sum);
    }

    /// Writes the samples of one histogram of jobs or calls.
    pub(super) fn durations(&mut self, name: &str, labels: &[Label<'_>], durations: &Durations) {
        self.buckets(name, labels, durations.buckets(), durations.count(), durations.sum());
    }

    /// Writes the samples of one histogram. Each bucket includes all smaller ones, as Prometheus requires.
    fn buckets(
        &mut self,
        name: &str,
        labels: &[Label<'_>],
        buckets: impl Iterator<Item = (Duration, u64)>,
        count: u64,
        sum: Duration,
    ) {
        let bucket = format!("{name}_bucket");
        let mut below = 0;
        for (bound, count) in buckets {
            below += count;
            self.sample(&bucket, &[labels, &[("le", &bound.as_secs_f64())]].concat(), below);
        }
        self.sample(&bucket, &[labels, &[("le", &"+Inf")]].concat(), count);
        self.sample(&format!("{name}_sum"), labels, sum.as_secs_f64());
        self.sample(&format!("{name}_count"), labels, count);
    }

    /// Returns all that was written.
    pub(super) fn into_string(self) -> String {
        self.0
    }
}

/// Escapes a text as the format requires. In labels, quotes are escaped, too.
fn escaped(text: &str, label: bool) -> String {
    let text = if label { printable(text) } else { text.into() };
    let mut escaped = text.replace('\\', "\\\\").replace('\n', "\\n");
    if label {
        escaped = escaped.replace('"', "\\\"");
    }
    escaped
}
