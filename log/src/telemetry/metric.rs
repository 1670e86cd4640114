//! Declarations of metrics, and the recorder that gets their values.
use metrics::{Counter, Gauge, Histogram, Key, Label, Level, Metadata};
use std::{
    collections::HashMap,
    fmt,
    hash::BuildHasher as _,
    sync::{Arc, PoisonError, RwLock},
    time::Duration,
};

static METADATA: Metadata<'static> = Metadata::new("corduroy", Level::INFO, None);

/// The name, type, labels and help text of a metric.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// Its name, such as `corduroy_disk_free_bytes`.
    pub name: &'static str,
    /// Its type.
    pub kind: MetricKind,
    /// The names of its labels.
    pub labels: &'static [&'static str],
    /// What it measures.
    pub help: &'static str,
}

/// The types of metrics, as in Prometheus.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// A sum since the start of the process.
    Counter,
    /// A current value.
    Gauge,
    /// A distribution of durations.
    Histogram,
}

/// Declares a constant for each [`Metric`], and `ALL` with all of them. The doc comment is the help text.
#[doc(hidden)]
#[macro_export]
macro_rules! declare_metrics {
    ($(#[doc = $help:literal] $constant:ident: $kind:ident $name:literal [$($label:ident),*];)*) => {
        $(
            #[doc = $help]
            pub const $constant: $crate::telemetry::Metric = $crate::telemetry::Metric {
                name: $name,
                kind: $crate::telemetry::MetricKind::$kind,
                labels: &[$(stringify!($label)),*],
                help: $help.trim_ascii(),
            };
        )*
        /// All metrics of this module.
        pub const ALL: &[$crate::telemetry::Metric] = &[$($constant),*];
    };
}

/// Where metrics go. The default is the global recorder of the crate `metrics`; without one they are dropped.
#[derive(Clone, Default)]
pub struct Recorder {
    own: Option<Arc<dyn metrics::Recorder + Send + Sync>>,
    counters: Arc<Series<Counter>>,
    histograms: Arc<Series<Histogram>>,
}

/// Handles that were registered before, by a hash of their metric and labels. To register one again takes a dozen allocations.
struct Series<H>(RwLock<HashMap<u64, H>>);

impl<H> Default for Series<H> {
    fn default() -> Self {
        Series(RwLock::default())
    }
}

impl<H> Series<H> {
    fn update(&self, metric: &Metric, labels: &[&str], register: impl FnOnce() -> H, update: impl FnOnce(&H)) {
        let known = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let hash = known.hasher().hash_one((metric.name, labels));
        if let Some(handle) = known.get(&hash) {
            return update(handle);
        }

        drop(known);
        update(self.0.write().unwrap_or_else(PoisonError::into_inner).entry(hash).or_insert_with(register));
    }
}

impl fmt::Debug for Recorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.own.is_some() { "Recorder(own)" } else { "Recorder(global)" })
    }
}

impl Recorder {
    /// Sends metrics to this recorder instead of the global one, as several nodes in one process need.
    pub fn new(recorder: Arc<dyn metrics::Recorder + Send + Sync>) -> Self {
        Recorder { own: Some(recorder), ..Recorder::default() }
    }

    fn with<T>(&self, work: impl FnOnce(&dyn metrics::Recorder) -> T) -> T {
        match &self.own {
            Some(own) => work(&**own),
            None => metrics::with_recorder(work),
        }
    }

    /// Gives the recorder the help texts of these metrics.
    #[doc(hidden)]
    pub fn describe(&self, metrics: &[Metric]) {
        for &Metric { name, kind, help, .. } in metrics {
            self.with(|recorder| match kind {
                MetricKind::Counter => recorder.describe_counter(name.into(), None, help.into()),
                MetricKind::Gauge => recorder.describe_gauge(name.into(), None, help.into()),
                MetricKind::Histogram => recorder.describe_histogram(name.into(), None, help.into()),
            });
        }
    }

    /// `labels`: the values of [`Metric::labels`].
    #[doc(hidden)]
    pub fn counter(&self, metric: &Metric, labels: &[&str]) -> Counter {
        self.with(|recorder| recorder.register_counter(&metric.key(MetricKind::Counter, labels), &METADATA))
    }

    /// As [`Recorder::counter`].
    #[doc(hidden)]
    pub fn gauge(&self, metric: &Metric, labels: &[&str]) -> Gauge {
        self.with(|recorder| recorder.register_gauge(&metric.key(MetricKind::Gauge, labels), &METADATA))
    }

    /// As [`Recorder::counter`].
    #[doc(hidden)]
    pub fn histogram(&self, metric: &Metric, labels: &[&str]) -> Histogram {
        self.with(|recorder| recorder.register_histogram(&metric.key(MetricKind::Histogram, labels), &METADATA))
    }

    /// Adds one to a counter, for something that happens in each request. The labels must have few values: their handles are kept.
    #[doc(hidden)]
    pub fn count(&self, metric: &Metric, labels: &[&str]) {
        self.counters.update(metric, labels, || self.counter(metric, labels), |counter| counter.increment(1));
    }

    /// As [`Recorder::count`], for a histogram.
    #[doc(hidden)]
    pub fn observe(&self, metric: &Metric, labels: &[&str], time: Duration) {
        self.histograms.update(metric, labels, || self.histogram(metric, labels), |histogram| histogram.record(time));
    }
}

impl Metric {
    fn key(&self, kind: MetricKind, values: &[&str]) -> Key {
        assert_eq!((kind, values.len()), (self.kind, self.labels.len()), "kind and labels of {}", self.name);
        let labels = self.labels.iter().zip(values).map(|(name, value)| Label::new(*name, (*value).to_owned()));
        Key::from_parts(self.name, labels.collect::<Vec<_>>())
    }
}
