//! Prometheus's text format.

use std::fmt::Display;

pub(super) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

type Labels<'l> = &'l [(&'l str, &'l str)];

/// The text of a scrape. Samples belong to the family that was begun last.
#[derive(Default)]
pub(super) struct Exposition {
    text: String,
    family: &'static str,
}

impl Exposition {
    /// Begins a counter if the name ends in `_total`, else a gauge.
    pub(super) fn family(&mut self, name: &'static str, help: &str) {
        self.begin(
            name,
            help,
            if name.ends_with("_total") {
                "counter"
            } else {
                "gauge"
            },
        );
    }

    pub(super) fn histogram_family(&mut self, name: &'static str, help: &str) {
        self.begin(name, help, "histogram");
    }

    pub(super) fn sample(&mut self, labels: Labels<'_>, value: impl Display) {
        self.line("", labels, &value);
    }

    /// `buckets` are upper bounds with cumulative counts.
    pub(super) fn histogram(
        &mut self,
        labels: Labels<'_>,
        buckets: impl IntoIterator<Item = (f64, u64)>,
        count: u64,
        sum: f64,
    ) {
        let buckets = buckets
            .into_iter()
            .map(|(bound, count)| (bound.to_string(), count));
        for (bound, count) in buckets.chain([("+Inf".to_owned(), count)]) {
            self.line("_bucket", &[labels, &[("le", &bound)]].concat(), &count);
        }
        self.line("_sum", labels, &sum);
        self.line("_count", labels, &count);
    }

    pub(super) fn finish(self) -> String {
        self.text
    }

    fn begin(&mut self, name: &'static str, help: &str, kind: &str) {
        self.family = name;
        self.text += &format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
    }

    fn line(&mut self, suffix: &str, labels: Labels<'_>, value: &dyn Display) {
        self.text.extend([self.family, suffix]);
        for (index, (name, value)) in labels.iter().enumerate() {
            let value = value
                .replace('\\', r"\\")
                .replace('"', "\\\"")
                .replace('\n', r"\n");
            self.text.extend([
                if index == 0 { "{" } else { "," },
                name,
                "=\"",
                &value,
                "\"",
            ]);
        }
        self.text.extend([
            if labels.is_empty() { " " } else { "} " },
            &value.to_string(),
            "\n",
        ]);
    }
}
