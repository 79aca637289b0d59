//! Evaluates the shipped alerts with promtool, on the metrics of running nodes.
//!
//! A test scrapes the nodes before and after a situation. The alerts are evaluated as if the
//! situation went on: gauges keep their values, and counters rise by the same number every 15 s.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    fs,
    path::Path,
    process::Command,
    time::{SystemTime, UNIX_EPOCH},
};

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/observability");
/// Counters rise this many times in a minute. Samples are a minute apart, since promtool needs four
/// times as long for more of them.
const RISES_PER_MINUTE: f64 = 4.0;

#[derive(Debug, Clone, Copy)]
struct Sample {
    value: f64,
    is_counter: bool,
}

/// The metrics of all nodes at one time.
#[derive(Clone)]
pub struct Scrape {
    /// The series of each node by name and labels; `None` for a node that does not respond.
    nodes: Vec<Option<BTreeMap<String, Sample>>>,
}

impl Scrape {
    /// Parses the text of `/metrics` of each node.
    pub fn new(pages: impl IntoIterator<Item = Option<String>>) -> Self {
        let nodes = pages.into_iter().map(|page| Some(parse(&page?)));
        Self { nodes: nodes.collect() }
    }

    /// Whether a node exports a series.
    pub fn contains(&self, series: &str) -> bool {
        self.nodes.iter().flatten().any(|samples| samples.contains_key(series))
    }

    /// The value of a series on a node.
    #[track_caller]
    pub fn value(&self, node: usize, series: &str) -> f64 {
        let series_map = self.nodes[node].as_ref().expect("the node responds");
        let sample = series_map.get(series);
        sample.unwrap_or_else(|| panic!("no series {series}")).value
    }

    /// Replaces the value of a series on the nodes that export it, for a situation that is hard to
    /// bring about.
    #[track_caller]
    pub fn with(mut self, series: &str, value: f64) -> Self {
        let samples: Vec<_> =
            self.nodes.iter_mut().flatten().filter_map(|node| node.get_mut(series)).collect();
        assert!(!samples.is_empty(), "no series {series}");
        for sample in samples {
            sample.value = value;
        }
        self
    }

    /// Removes all series but those of one metric. promtool then needs little time for many hours.
    pub fn with_only(mut self, name: &str) -> Self {
        for samples in self.nodes.iter_mut().flatten() {
            samples.retain(|series, _| series.split('{').next() == Some(name));
        }
        self
    }

    /// Renames a series on one node.
    pub fn rename(mut self, node: usize, from: &str, to: &str) -> Self {
        let series = self.nodes[node].as_mut().expect("the node responds");
        let sample = series.remove(from).expect("the series exists");
        series.insert(to.to_owned(), sample);
        self
    }
}

fn parse(page: &str) -> BTreeMap<String, Sample> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let mut kind = String::new();
    let mut samples = BTreeMap::new();
    for line in page.lines() {
        if let Some(family) = line.strip_prefix("# TYPE ") {
            kind = family.rsplit(' ').next().unwrap().to_owned();
        }
        if line.starts_with('#') {
            continue;
        }
        let (series, value) = line.rsplit_once(' ').unwrap();
        let mut value: f64 = value.parse().unwrap();
        if series.contains("_timestamp_seconds") {
            // promtool's time begins at 0.
            value -= now.as_secs_f64();
        }
        let is_counter = kind != "gauge";
        samples.insert(series.to_owned(), Sample { value, is_counter });
    }
    samples
}

/// How long a situation lasts. `before` and `after` are scrapes around its first 15 seconds.
pub struct Situation<'a> {
    pub before: &'a Scrape,
    pub after: &'a Scrape,
    pub minutes: usize,
}

/// Whether promtool is installed. If not, the test is skipped.
pub fn has_promtool() -> bool {
    let is_installed = promtool_path().is_some();
    if !is_installed {
        let reason = "promtool is not installed: deploy/observability/check.sh install";
        crate::skip(reason);
    }
    is_installed
}

fn promtool_path() -> Option<String> {
    let output = Command::new(format!("{FOLDER}/check.sh")).arg("path").output().unwrap();
    let path = String::from_utf8(output.stdout).unwrap().trim().to_owned();
    Path::new(&path).exists().then_some(path)
}

/// The names of all alerts.
pub fn alert_names() -> BTreeSet<String> {
    let rules = fs::read_to_string(format!("{FOLDER}/rules.yml")).unwrap();
    rules
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "))
        .map(str::to_owned)
        .collect()
}

/// The alerts that fire at the end of these situations, which follow each other.
pub fn firing_alerts(situations: &[Situation<'_>]) -> BTreeSet<String> {
    let rules = fs::read_to_string(format!("{FOLDER}/rules.yml")).unwrap();
    let minutes: usize = situations.iter().map(|situation| situation.minutes).sum();
    let mut test = format!(
        "rule_files: [{FOLDER}/rules.yml]\nevaluation_interval: 1m\ntests:\n  - interval: 1m\n    promql_expr_test:\n      \
         - {{ expr: 'count by (alertname) (ALERTS{{alertstate=\"firing\"}})', eval_time: {minutes}m, \
         exp_samples: [{{ labels: '{{alertname=\"none\"}}', value: 1 }}] }}\n    input_series:\n"
    );
    for (series, values) in values_by_series(situations) {
        let name = series.split('{').next().unwrap();
        let base = name.strip_suffix("_bucket").unwrap_or(name);
        if rules.contains(base) {
            writeln!(test, "      - {{ series: '{series}', values: '{}' }}", values.join(" "))
                .unwrap();
        }
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("test.yml");
    fs::write(&file, test).unwrap();
    let output = Command::new(promtool_path().expect("the caller has checked this"))
        .args(["test", "rules"])
        .arg(&file)
        .output()
        .unwrap();
    // The expected result is never right, so that promtool prints the actual one.
    let text =
        String::from_utf8(output.stdout).unwrap() + &String::from_utf8(output.stderr).unwrap();
    let (_, actual) = text.split_once("got:").unwrap_or_else(|| panic!("{text}"));
    actual
        .split("alertname=\"")
        .skip(1)
        .map(|rest| rest.split('"').next().unwrap().to_owned())
        .collect()
}

/// The values of each series at intervals of a minute.
fn values_by_series(situations: &[Situation<'_>]) -> BTreeMap<String, Vec<String>> {
    let mut values: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut totals: BTreeMap<String, f64> = BTreeMap::new();
    let mut step = 0;
    for Situation { before, after, minutes } in situations {
        for _ in 0..=*minutes {
            for (node, samples) in after.nodes.iter().enumerate() {
                let mut push = |series: String, value: f64| {
                    let list = values.entry(series).or_default();
                    // `_` stands for a missing value.
                    list.resize(step, "_".to_owned());
                    list.push(value.to_string());
                };
                push(add_labels("up", node), f64::from(u8::from(samples.is_some())));
                let earlier = before.nodes[node].as_ref();
                for (series, sample) in samples.iter().flatten() {
                    let name = add_labels(series, node);
                    if !sample.is_counter {
                        push(name, sample.value);
                        continue;
                    }
                    let earlier = earlier.and_then(|samples| samples.get(series));
                    let earlier = earlier.map_or(0.0, |sample| sample.value);
                    let total = totals.entry(name.clone()).or_insert(earlier);
                    *total += RISES_PER_MINUTE * (sample.value - earlier).max(0.0);
                    push(name, *total);
                }
            }
            step += 1;
        }
    }
    values
}

/// Adds the labels that Prometheus adds to each series.
fn add_labels(series: &str, node: usize) -> String {
    let target = format!("cluster=\"lab\",instance=\"node-{node}\",job=\"atoll\"");
    match series.split_once('{') {
        Some((name, labels)) => format!("{name}{{{target},{labels}"),
        None => format!("{series}{{{target}}}"),
    }
}
