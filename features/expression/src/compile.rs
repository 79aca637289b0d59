//! Compiles the expressions of a service or a stream: it parses each text, resolves the names,
//! checks the types, and adds the steps to one program.

mod check;
mod error;
mod functions;
mod parse;
mod plan;
mod steps;
mod tokens;

use crate::{
    Input, Operator, Output, Program,
    limits::{EXPRESSIONS, TEXT_BYTES},
};
pub use error::CompileError;
use error::{Problem, Span};
use parse::{Node, NodeKind};
pub use plan::{InvalidPlanError, PlannedStep};
use proto::{
    suggestion::find_similar_name,
    types::{FeatureType, ScalarType},
    value::TypedValue,
};
use std::collections::BTreeMap;
use steps::{Source, Steps, Term};

/// Builds the [`Program`] of one service, one computed feature after the other.
#[derive(Debug)]
pub struct Compiler {
    available: BTreeMap<String, FeatureType>,
    steps: Steps,
    outputs: Vec<Output>,
    /// The defaults of computed features, by the index of the output.
    defaults: BTreeMap<usize, TypedValue>,
    scope: Scope,
}

/// What the expressions are evaluated for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    Lookup,
    Event,
}

impl Compiler {
    /// `available` lists everything that expressions may name, except for computed features.
    pub fn new(available: Vec<Input>) -> Self {
        Self {
            available: available.into_iter().map(|input| (input.name, input.ty)).collect(),
            steps: Steps::default(),
            outputs: Vec::new(),
            defaults: BTreeMap::new(),
            scope: Scope::Lookup,
        }
    }

    /// Like [`Self::new`], for the fields of an event.
    pub(crate) fn for_events(available: Vec<Input>) -> Self {
        Self { scope: Scope::Event, ..Self::new(available) }
    }

    /// Adds a computed feature and returns its type. An error leaves the compiler unchanged.
    pub fn add(&mut self, name: &str, text: &str) -> Result<ScalarType, CompileError> {
        let step_count = self.steps.count();
        self.compile(name, text).map_err(|problem| {
            self.steps.truncate(step_count);
            CompileError { problem, text: text.to_owned() }
        })
    }

    /// Sets the default of the feature that was added last, which later expressions see in the
    /// place of a null. The default must have the feature's type.
    pub fn set_default(&mut self, default: TypedValue) {
        let output = self.outputs.last().expect("a default follows its feature");
        if default != TypedValue::Null {
            let has_type = default.encode(FeatureType::Scalar(output.ty)).is_ok();
            assert!(has_type, "the default of {} is {}", output.name, default.kind());
            self.defaults.insert(self.outputs.len() - 1, default);
        }
    }

    pub fn finish(self) -> Program {
        self.steps.into_program(self.outputs)
    }

    fn compile(&mut self, feature: &str, text: &str) -> Result<ScalarType, Problem> {
        self.admit(feature, text)?;
        let mut stack = Vec::new();
        for Node { kind, span } in parse::parse(text)? {
            let term = match kind {
                NodeKind::Null => {
                    Term { source: Source::Literal(TypedValue::Null), ty: None, span }
                }
                NodeKind::Literal(value, ty) => Term::literal(value, ty, span),
                NodeKind::Name(name) => self.resolve(name, feature, span)?,
                NodeKind::Apply { function, .. }
                    if function.operator == Operator::Now && self.scope == Scope::Event =>
                {
                    return span.refuse(
                        "a field cannot use `now()`, because each build and each training set would \
                         compute another value; write `event_time`",
                    );
                }
                NodeKind::Apply { function, operand_count } => {
                    let mut operands = stack.split_off(stack.len() - operand_count);
                    self.steps.apply(function, &mut operands, span)?
                }
            };
            stack.push(term);
        }
        let result = stack.pop().expect("the parser refuses an empty expression");
        let ty = check::scalar_type(&result)?;
        let step = self.steps.add_term(&result)?;
        let inputs = self.steps.find_inputs(step);
        self.outputs.push(Output { name: feature.to_owned(), step, ty, inputs });
        Ok(ty)
    }

    fn admit(&self, feature: &str, text: &str) -> Result<(), Problem> {
        let message = if self.outputs.len() == EXPRESSIONS {
            format!("a service can have at most {EXPRESSIONS} computed features; split the service")
        } else if self.find_output(feature).is_some() {
            format!("the computed feature `{feature}` is defined twice; rename one of them")
        } else if text.len() > TEXT_BYTES {
            format!(
                "the expression is longer than {TEXT_BYTES} bytes; move a part of it to an earlier \
                 computed feature"
            )
        } else {
            return Ok(());
        };
        Span::default().refuse(message)
    }

    fn find_output(&self, name: &str) -> Option<usize> {
        self.outputs.iter().position(|output| output.name == name)
    }

    /// Finds what `name` means in the expression of `feature`.
    fn resolve(&mut self, name: &str, feature: &str, span: Span) -> Result<Term, Problem> {
        if self.scope == Scope::Event {
            return self.resolve_field(name, span);
        }
        let computed_name = name.strip_prefix("computed:").unwrap_or(name);
        // A request feature that is also a join key is one value, so its name is not ambiguous.
        let input = [format!("request:{name}"), name.to_owned()]
            .into_iter()
            .find_map(|name| Some(Input { ty: *self.available.get(&name)?, name }));
        match (input, self.find_output(computed_name)) {
            (Some(input), None) => self.steps.add_input(input, span),
            (None, Some(index)) => self.read_output(index, span),
            (Some(input), Some(_)) if input.name == name => span.refuse(format!(
                "`{name}` is ambiguous, because a computed feature has the name of a join key or \
                 an input; rename the computed feature"
            )),
            (Some(_), Some(_)) => span.refuse(format!(
                "`{name}` is ambiguous; write `request:{name}` or `computed:{name}`"
            )),
            (None, None) if computed_name == feature => span.refuse(format!(
                "the computed feature `{feature}` cannot use itself{}",
                self.suggest_name(name),
            )),
            (None, None) => {
                span.refuse(format!("{}{}", explain_unknown_name(name), self.suggest_name(name)))
            }
        }
    }

    fn resolve_field(&mut self, name: &str, span: Span) -> Result<Term, Problem> {
        if let Some(&ty) = self.available.get(name) {
            return self.steps.add_input(Input { name: name.to_owned(), ty }, span);
        }
        if let Some(index) = self.find_output(name) {
            return self.read_output(index, span);
        }
        let computed = self.outputs.iter().map(|output| output.name.as_str());
        let names = self.available.keys().map(String::as_str).chain(computed);
        let advice = match find_similar_name(name, names) {
            _ if name.contains(':') => "an expression field can only read its own event".to_owned(),
            Some(similar) => format!("did you mean `{similar}`?"),
            None => "add it to the stream's `fields`, or write a string in quotes".to_owned(),
        };
        span.refuse(format!("the events have no field `{name}`; {advice}"))
    }

    fn read_output(&mut self, index: usize, span: Span) -> Result<Term, Problem> {
        let Output { step, ty, .. } = self.outputs[index];
        let value = Term { source: Source::Step(step), ty: Some(FeatureType::Scalar(ty)), span };
        let Some(default) = self.defaults.get(&index) else {
            return Ok(value);
        };
        let default = Term::literal(default.clone(), ty, span);
        self.steps.add_operation(Operator::WithDefault, &[value, default], ty, span)
    }

    /// The end of an error about an unknown name. It is empty if no known name is similar.
    fn suggest_name(&self, unknown: &str) -> String {
        let unknown = unknown.to_ascii_lowercase();
        let computed: Vec<String> =
            self.outputs.iter().map(|output| format!("computed:{}", output.name)).collect();
        let names = self.available.keys().chain(&computed).map(String::as_str);
        // The feature's own name decides, since a long prefix makes all features of a view similar.
        let similar = find_similar_name(strip_owner(&unknown), names.clone().map(strip_owner));
        let mut candidates = names.filter(|name| Some(strip_owner(name)) == similar);
        let suggestion = match unknown.as_str() {
            "now" | "current_timestamp" => Some("now()"),
            "none" | "nan" => Some("null"),
            _ => find_similar_name(&unknown, candidates.clone()).or_else(|| candidates.next()),
        };
        suggestion.map_or_else(String::new, |name| format!("; did you mean `{name}`?"))
    }
}

/// The names in an expression, with repeats. A text that cannot be parsed has none.
pub fn list_names(text: &str) -> Vec<&str> {
    if text.len() > TEXT_BYTES {
        return Vec::new();
    }
    let nodes = parse::parse(text).unwrap_or_default().into_iter();
    nodes
        .filter_map(|node| if let NodeKind::Name(name) = node.kind { Some(name) } else { None })
        .collect()
}

fn strip_owner(name: &str) -> &str {
    name.split_once(':').map_or(name, |(_, feature)| feature)
}

fn explain_unknown_name(name: &str) -> String {
    match name.split_once(':') {
        Some(("computed", _)) => format!(
            "`{name}` is not an earlier computed feature; list each computed feature before those \
             that use it"
        ),
        Some(("request", _)) => {
            format!("unknown request feature `{name}`; declare it in the service's `request`")
        }
        Some(_) => format!(
            "the service does not read `{name}`; if that feature exists, add it to `inputs`"
        ),
        None => format!(
            "`{name}` is not a join key that the caller sends, a request feature or an earlier \
             computed feature; write a stored feature as `view:feature`, and a string in quotes"
        ),
    }
}
