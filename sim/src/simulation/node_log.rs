//! Records what the nodes of a run log, with simulated time and host. Developers read it to debug a
//! seed, and the simulator counts rare states from it.

use std::{
    fmt::{self, Write as _},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tracing::{
    Dispatch, Event, Level, Metadata, Subscriber,
    field::{Field, Visit},
    span::{Attributes, Id, Record},
};

/// A log line of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeLogLine {
    /// Simulated time since the start.
    pub at: Duration,
    /// The name of the host.
    pub host: String,
    pub message: String,
    /// The fields in the order in which they were logged.
    pub fields: Vec<(&'static str, String)>,
}

impl NodeLogLine {
    /// Returns the value of a field, if it is a decimal number.
    pub fn number_field(&self, name: &str) -> Option<u64> {
        self.field(name)?.parse().ok()
    }

    /// Returns the value of a field, if it is a random id. These are logged in hexadecimal.
    pub fn id_field(&self, name: &str) -> Option<u64> {
        u64::from_str_radix(self.field(name)?, 16).ok()
    }

    pub fn field(&self, name: &str) -> Option<&str> {
        let field = self.fields.iter().find(|(field_name, _)| *field_name == name);
        field.map(|(_, value)| &**value)
    }
}

impl fmt::Display for NodeLogLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.at.as_secs();
        let micros = self.at.subsec_micros();
        write!(f, "{seconds}.{micros:06} {}: {}", self.host, self.message)?;
        self.fields.iter().try_for_each(|(name, value)| write!(f, " {name}={value}"))
    }
}

/// The log of all nodes. Clones share its lines.
#[derive(Debug, Clone, Default)]
pub struct NodeLog(Arc<Mutex<NodeLogState>>);

#[derive(Debug, Default)]
struct NodeLogState {
    /// The names of the hosts. turmoil opens a span for each tick of a host. This subscriber gives
    /// all spans of a host the same id: the index of the host in this list plus one.
    hosts: Vec<String>,
    /// The ids of the spans that are currently entered. The innermost span is the last one.
    entered_spans: Vec<u64>,
    lines: Vec<NodeLogLine>,
}

struct NodeLogSubscriber(NodeLog);

impl NodeLog {
    /// Runs `work` and records what the nodes log on this thread until it returns.
    pub fn record<T>(&self, work: impl FnOnce() -> T) -> T {
        tracing::dispatcher::with_default(&Dispatch::new(NodeLogSubscriber(self.clone())), work)
    }

    pub fn lines(&self) -> Vec<NodeLogLine> {
        self.lock_state().lines.clone()
    }

    /// The lines after the first `start` ones.
    pub fn lines_from(&self, start: usize) -> Vec<NodeLogLine> {
        self.lock_state().lines[start..].to_vec()
    }

    fn lock_state(&self) -> MutexGuard<'_, NodeLogState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a span or event is recorded: the events of nodes and of the placement of shards, and the
/// spans in which turmoil runs each host.
fn is_recorded(metadata: &Metadata<'_>) -> bool {
    if metadata.is_span() {
        metadata.name() == "node" && metadata.target().starts_with("turmoil")
    } else {
        let target = metadata.target();
        *metadata.level() <= Level::TRACE
            && [
                "node::",
                "shards::",
                "metadata::",
                "ingest::",
                "runtime::",
                "peer::",
                "datapath::lookup::replicas",
                "datapath::write::primaries",
                "raft::placement",
            ]
            .iter()
            .any(|prefix| target.starts_with(prefix))
    }
}

impl Subscriber for NodeLogSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        is_recorded(metadata)
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let mut visitor = FieldVisitor::default();
        span.record(&mut visitor);
        let host = visitor.fields.into_iter().find(|(name, _)| *name == "name");
        let host = host.map_or_default(|(_, value)| value);
        let hosts = &mut self.0.lock_state().hosts;
        let known_index = hosts.iter().position(|known| *known == host);
        let index = known_index.unwrap_or(hosts.len());
        if known_index.is_none() {
            hosts.push(host);
        }
        Id::from_u64(index as u64 + 1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let Some(at) = turmoil::sim_elapsed() else {
            return;
        };
        let mut visitor = FieldVisitor::default();
        event.record(&mut visitor);
        let mut state = self.0.lock_state();
        let span = state.entered_spans.last().copied().unwrap_or_default();
        let host = usize::try_from(span).ok().and_then(|span| span.checked_sub(1));
        let host = host.and_then(|index| state.hosts.get(index).cloned());
        let line = NodeLogLine {
            at,
            host: host.unwrap_or_default(),
            message: visitor.message,
            fields: visitor.fields,
        };
        state.lines.push(line);
    }

    fn enter(&self, span: &Id) {
        self.0.lock_state().entered_spans.push(span.into_u64());
    }

    fn exit(&self, _: &Id) {
        self.0.lock_state().entered_spans.pop();
    }
}

#[derive(Default)]
struct FieldVisitor {
    message: String,
    fields: Vec<(&'static str, String)>,
}

impl Visit for FieldVisitor {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.fields.push((field.name(), value.to_owned()));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            // Writing to a string cannot fail.
            let _ = write!(self.message, "{value:?}");
        } else {
            self.fields.push((field.name(), format!("{value:?}")));
        }
    }
}
