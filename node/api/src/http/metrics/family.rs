//! Declares a metric and records its series in one place.

use metrics::{Label, counter, describe_counter, describe_gauge, gauge};

/// The labels of one series.
type Labels<'a> = &'a [(&'static str, &'a str)];

/// A gauge. It is exported only if it has a series.
pub(super) struct Gauge(&'static str);

impl Gauge {
    pub(super) fn new(name: &'static str, help: &'static str) -> Self {
        describe_gauge!(name, help);
        Self(name)
    }

    /// Sets the series without labels.
    pub(super) fn set(&self, value: impl Into<f64>) {
        self.set_for(&[], value);
    }

    pub(super) fn set_for(&self, labels: Labels<'_>, value: impl Into<f64>) {
        gauge!(self.0, owned(labels)).set(value.into());
    }

    pub(super) fn increment_for(&self, labels: Labels<'_>) {
        gauge!(self.0, owned(labels)).increment(1.0);
    }
}

/// A counter whose value is kept elsewhere. It is exported only if it has a series.
pub(super) struct Counter(&'static str);

impl Counter {
    pub(super) fn new(name: &'static str, help: &'static str) -> Self {
        describe_counter!(name, help);
        Self(name)
    }

    /// Sets the series without labels.
    pub(super) fn set(&self, value: u64) {
        self.set_for(&[], value);
    }

    pub(super) fn set_for(&self, labels: Labels<'_>, value: u64) {
        counter!(self.0, owned(labels)).absolute(value);
    }
}

fn owned(labels: Labels<'_>) -> Vec<Label> {
    labels.iter().map(|&(name, value)| Label::new(name, value.to_owned())).collect()
}
