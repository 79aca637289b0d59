//! Translates the Python function of an on-demand feature view into expressions. It follows the
//! function line by line, with an expression in place of each value, and runs none of its code.

mod term;

use super::python::{self, Node, Result, Untranslatable, unsupported};
use std::collections::BTreeMap;
pub use term::{Kind, Mode, Term};

/// Returns the columns of the function's result. `inputs` are the columns of its parameter.
pub fn translate(
    source: &str,
    mode: Mode,
    inputs: BTreeMap<String, Term>,
) -> Result<BTreeMap<String, Term>> {
    let function = python::parse(source)?;
    let variables = BTreeMap::from([(function.parameter, Value::Table(0))]);
    let mut translator = Translator { mode, variables, tables: vec![inputs] };
    for (target, value) in &function.assignments {
        translator.assign(target, value)?;
    }
    let result = translator.evaluate_table(&function.result)?;
    Ok(translator.tables.swap_remove(result))
}

#[derive(Clone)]
enum Value {
    /// A single value or a series, to which operators apply row by row.
    Term(Term),
    /// A list with an element for each row. Operators do not apply: `+` would join two lists.
    List(Term),
    /// A data frame or a dictionary. This is an index, because two variables can name one table.
    Table(usize),
}

struct Translator<'a> {
    mode: Mode,
    variables: BTreeMap<&'a str, Value>,
    tables: Vec<BTreeMap<String, Term>>,
}

impl<'a> Translator<'a> {
    fn assign(&mut self, target: &Node<'a>, value: &Node<'a>) -> Result<()> {
        match target {
            Node::Name(name) => {
                let value = self.evaluate(value)?;
                self.variables.insert(name, value);
            }
            Node::Index(table, name) => {
                let column = self.evaluate_column(value)?;
                let table = self.evaluate_table(table)?;
                self.tables[table].insert(column_name(name)?, column);
            }
            _ => {
                return unsupported("an assignment to something other than a variable or a column");
            }
        }
        Ok(())
    }

    fn evaluate(&mut self, node: &Node<'a>) -> Result<Value> {
        let term = match node {
            Node::Name("True") => Term::literal("true", Kind::Condition),
            Node::Name("False") => Term::literal("false", Kind::Condition),
            Node::Name("None") => Term::literal("null", Kind::None),
            Node::Name(name) => match self.variables.get(name) {
                Some(value) => return Ok(value.clone()),
                None => return unsupported(format!("`{name}` from outside the function")),
            },
            Node::Number(token) => Term::number(token)?,
            Node::Text(text) => Term::literal(format!("'{text}'"), Kind::Text),
            Node::Attribute(_, name) => match self.global_name(node).as_deref() {
                Some("np.nan") if self.mode == Mode::Pandas => Term::literal("null", Kind::Float),
                _ => return unsupported(format!("the attribute `.{name}`")),
            },
            Node::Unary(operator, operand) => {
                self.evaluate_term(operand)?.apply_unary(operator, self.mode)?
            }
            Node::Binary("in", value, list) => self.test_membership(value, list)?,
            Node::Binary("not in", value, list) => {
                self.test_membership(value, list)?.negate_condition()?
            }
            Node::Binary(operator, left, right) => {
                let left = self.evaluate_term(left)?;
                left.apply_binary(operator, &self.evaluate_term(right)?, self.mode)?
            }
            Node::Conditional { .. } if self.mode == Mode::Pandas => {
                return unsupported("`if` in pandas mode");
            }
            Node::Conditional { condition, then, otherwise } => {
                let condition = self.evaluate_term(condition)?;
                condition.choose(&self.evaluate_term(then)?, &self.evaluate_term(otherwise)?)?
            }
            Node::Dictionary(entries) => {
                let mut table = BTreeMap::new();
                for (name, column) in entries {
                    table.insert(column_name(name)?, self.evaluate_column(column)?);
                }
                return Ok(self.add_table(table));
            }
            Node::Index(table, index) => return self.select(table, index),
            Node::Call(function, arguments) => return self.call(function, arguments),
            Node::Comprehension { element, variables, source } => {
                return self.evaluate_comprehension(element, variables, source).map(Value::List);
            }
            Node::List(_) => return unsupported("a list or a tuple as a value"),
            Node::KeywordArgument(name, _) => return unsupported(format!("the argument `{name}`")),
        };
        Ok(Value::Term(term))
    }

    fn evaluate_term(&mut self, node: &Node<'a>) -> Result<Term> {
        match self.evaluate(node)? {
            Value::Term(term) => Ok(term),
            Value::List(_) | Value::Table(_) => {
                unsupported("an operation on a whole list or table")
            }
        }
    }

    fn evaluate_terms(&mut self, nodes: &[Node<'a>]) -> Result<Vec<Term>> {
        nodes.iter().map(|node| self.evaluate_term(node)).collect()
    }

    fn evaluate_column(&mut self, node: &Node<'a>) -> Result<Term> {
        match (self.evaluate(node)?, self.mode) {
            (Value::List(term), Mode::Python) | (Value::Term(term), Mode::Singleton) => Ok(term),
            // A constant would become NaN if it were the first column of an empty data frame.
            (Value::Term(term), Mode::Pandas) if !term.inputs.is_empty() => Ok(term),
            _ => unsupported("a column that does not have one value for each row"),
        }
    }

    fn evaluate_table(&mut self, node: &Node<'a>) -> Result<usize> {
        match self.evaluate(node)? {
            Value::Table(index) => Ok(index),
            Value::Term(_) | Value::List(_) => unsupported("a column in place of a table"),
        }
    }

    fn add_table(&mut self, table: BTreeMap<String, Term>) -> Value {
        self.tables.push(table);
        Value::Table(self.tables.len() - 1)
    }

    fn copy_table(&mut self, node: &Node<'a>) -> Result<Value> {
        let table = self.evaluate_table(node)?;
        Ok(self.add_table(self.tables[table].clone()))
    }

    fn select(&mut self, table: &Node<'a>, index: &Node<'a>) -> Result<Value> {
        let table = self.evaluate_table(table)?;
        let find = |name: &Node<'a>| {
            let name = column_name(name)?;
            match self.tables[table].get(&name) {
                Some(column) => Ok((name, column.clone())),
                None => Err(Untranslatable(format!(
                    "it reads {name:?}, which is not a number, boolean or string feature of \
                     exactly one of its sources"
                ))),
            }
        };
        if let Node::List(names) = index {
            let selected = names.iter().map(find).collect::<Result<_>>()?;
            return Ok(self.add_table(selected));
        }
        let (_, column) = find(index)?;
        Ok(if self.mode == Mode::Python { Value::List(column) } else { Value::Term(column) })
    }

    fn evaluate_comprehension(
        &mut self,
        element: &Node<'a>,
        variables: &[&'a str],
        source: &Node<'a>,
    ) -> Result<Term> {
        let lists = match source {
            Node::Call(function, lists)
                if variables.len() > 1 && self.global_name(function).as_deref() == Some("zip") =>
            {
                lists.as_slice()
            }
            list => std::slice::from_ref(list),
        };
        if self.mode != Mode::Python || lists.len() != variables.len() {
            return unsupported("a comprehension over something other than lists of python mode");
        }
        let mut scope = self.variables.clone();
        for (variable, list) in variables.iter().zip(lists) {
            scope.insert(variable, Value::Term(self.evaluate_column(list)?));
        }
        let outer_scope = std::mem::replace(&mut self.variables, scope);
        let element = self.evaluate_term(element);
        self.variables = outer_scope;
        element
    }

    fn test_membership(&mut self, value: &Node<'a>, list: &Node<'a>) -> Result<Term> {
        let Node::List(values) = list else {
            return unsupported("a search in something other than a literal list");
        };
        self.evaluate_term(value)?.test_membership(&self.evaluate_terms(values)?)
    }

    /// Returns a name such as `abs` or `np.log`, unless a local variable hides it.
    fn global_name(&self, node: &Node<'a>) -> Option<String> {
        match node {
            Node::Name(name) if self.variables.contains_key(name) => None,
            Node::Name("numpy") => Some("np".to_owned()),
            Node::Name("pandas") => Some("pd".to_owned()),
            Node::Name(name) => Some((*name).to_owned()),
            Node::Attribute(module, name) => Some(format!("{}.{name}", self.global_name(module)?)),
            _ => None,
        }
    }

    fn call(&mut self, function: &Node<'a>, arguments: &[Node<'a>]) -> Result<Value> {
        let is_pandas = self.mode == Mode::Pandas;
        match (self.global_name(function).as_deref(), function, arguments) {
            (Some("dict"), _, []) => Ok(self.add_table(BTreeMap::new())),
            (Some("pd.DataFrame"), _, []) if is_pandas => Ok(self.add_table(BTreeMap::new())),
            (Some("pd.DataFrame"), _, [table @ Node::Dictionary(_)]) if is_pandas => {
                self.evaluate(table)
            }
            (Some(name), _, _) => {
                let arguments = self.evaluate_terms(arguments)?;
                Term::apply_function(name, &arguments, self.mode).map(Value::Term)
            }
            (None, Node::Attribute(table, "copy"), []) => self.copy_table(table),
            (None, Node::Attribute(series, method), _) if is_pandas => {
                self.call_method(series, method, arguments).map(Value::Term)
            }
            (None, Node::Attribute(_, method), _) => unsupported(format!("`.{method}()`")),
            (None, _, _) => unsupported("a function in a variable"),
        }
    }

    fn call_method(
        &mut self,
        series: &Node<'a>,
        name: &str,
        arguments: &[Node<'a>],
    ) -> Result<Term> {
        if let ("isin", [list]) = (name, arguments) {
            return self.test_membership(series, list);
        }
        let mut operands = vec![self.evaluate_term(series)?];
        if let ("astype", [ty]) = (name, arguments) {
            let global = self.global_name(ty);
            let ty = if let Node::Text(text) = ty { Some(*text) } else { global.as_deref() };
            let conversion = match ty.map(|ty| ty.trim_start_matches("np.")) {
                Some("int" | "int32" | "int64") => "int",
                Some("float" | "float64") => "float",
                // Atoll does not round to float32, which a later comparison must not depend on.
                Some("float32") => {
                    let converted = Term::apply_function("float", &operands, self.mode)?;
                    return Ok(converted.mark_rounded());
                }
                _ => return unsupported("`.astype` with a type other than int or float"),
            };
            return Term::apply_function(conversion, &operands, self.mode);
        }
        operands.extend(self.evaluate_terms(arguments)?);
        Term::apply_function(&format!(".{name}"), &operands, self.mode)
    }
}

fn column_name(node: &Node<'_>) -> Result<String> {
    let Node::Text(name) = node else {
        return unsupported("an index that is not the name of a column");
    };
    Ok((*name).to_owned())
}

#[cfg(test)]
mod tests;
