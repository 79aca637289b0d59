//! Parses the small part of Python that computed features can express: one function that consists
//! of assignments and a `return`. Everything else is an error, so no code is ever skipped.
//!
//! No library fits: `rustpython-parser` is unmaintained, and Ruff's parser has no stable interface and
//! would add more than 30 crates to the build.

/// Bounds the recursion of the parser, and of everything that walks its trees.
const MAX_DEPTH: usize = 64;

const KEYWORDS: &str = "and as assert async await break class continue def del elif else except \
    finally for from global if import in is lambda nonlocal not or pass raise return try while \
    with yield";

/// The imports that only confirm what these names are taken to mean.
const USUAL_IMPORTS: [&str; 5] =
    ["import math", "import numpy", "import numpy as np", "import pandas", "import pandas as pd"];

// How tightly operators bind. `binding_power` has the levels between these.
const CONDITIONAL: u8 = 0;
const OR: u8 = 1;
const NOT: u8 = 3;
const COMPARISON: u8 = 4;
const SIGN: u8 = 9;

/// Why an on-demand feature view cannot be converted.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Untranslatable(pub String);

pub type Result<T> = std::result::Result<T, Untranslatable>;

pub fn unsupported<T>(construct: impl std::fmt::Display) -> Result<T> {
    Err(Untranslatable(format!("it uses {construct}, which the import cannot translate")))
}

#[derive(Debug)]
pub struct Function<'a> {
    pub parameter: &'a str,
    /// The target and the value of each assignment.
    pub assignments: Vec<(Node<'a>, Node<'a>)>,
    pub result: Node<'a>,
}

#[derive(Debug, PartialEq)]
pub enum Node<'a> {
    Name(&'a str),
    Number(&'a str),
    Text(&'a str),
    List(Vec<Self>),
    Dictionary(Vec<(Self, Self)>),
    Attribute(Box<Self>, &'a str),
    Index(Box<Self>, Box<Self>),
    Call(Box<Self>, Vec<Self>),
    KeywordArgument(&'a str, Box<Self>),
    Unary(&'a str, Box<Self>),
    Binary(&'a str, Box<Self>, Box<Self>),
    Conditional { condition: Box<Self>, then: Box<Self>, otherwise: Box<Self> },
    Comprehension { element: Box<Self>, variables: Vec<&'a str>, source: Box<Self> },
}

/// Parses the source of a function, with or without Feast's decorator. Indentation does not
/// matter, because no statement that opens a block is accepted.
pub fn parse(source: &str) -> Result<Function<'_>> {
    let lines = split_into_lines(source)?;
    let mut lines = lines.iter().map(Vec::as_slice).skip_while(|line| {
        matches!(
            line,
            ["@", "on_demand_feature_view", ..] | ["@", "feast", ".", "on_demand_feature_view", ..]
        )
    });
    let parameter = match lines.next() {
        Some(["def", _, "(", parameter, rest @ .., ":"])
            if is_name(parameter) && !rest.contains(&"=") =>
        {
            *parameter
        }
        Some(["@", ..]) => return unsupported("another decorator"),
        _ => return unsupported("something other than a function with one parameter"),
    };
    let mut assignments = Vec::new();
    while let Some(line) = lines.next() {
        let is_docstring = matches!(line, [token] if is_string(token));
        if is_docstring || USUAL_IMPORTS.contains(&line.join(" ").as_str()) {
            continue;
        }
        let mut parser = Parser { tokens: line, depth: 0 };
        if parser.accept("return") {
            let result = parser.parse_rest_of_line()?;
            if lines.next().is_some() {
                return unsupported("code after `return`");
            }
            return Ok(Function { parameter, assignments, result });
        }
        assignments.push(parser.parse_assignment()?);
    }
    unsupported("a function without `return`")
}

/// Returns the tokens of each logical line. A string keeps its quotes.
fn split_into_lines(source: &str) -> Result<Vec<Vec<&str>>> {
    let mut lines = Vec::new();
    let mut line = Vec::new();
    let mut open_brackets = 0_usize;
    let mut rest = source;
    while !rest.is_empty() {
        let (token, after) = rest.split_at(measure_token(rest)?);
        rest = after;
        match token {
            "(" | "[" | "{" => open_brackets += 1,
            ")" | "]" | "}" => open_brackets = open_brackets.saturating_sub(1),
            "\n" if open_brackets == 0 => lines.push(std::mem::take(&mut line)),
            _ => {}
        }
        if !token.trim().is_empty() && !token.starts_with('#') && token != "\\\n" {
            line.push(token);
        }
    }
    lines.push(line);
    lines.retain(|line| !line.is_empty());
    Ok(lines)
}

/// Returns the length of the first token, comment or space in bytes.
fn measure_token(text: &str) -> Result<usize> {
    let find_prefix = |prefixes: &[&'static str]| {
        prefixes.iter().copied().find(|prefix| text.starts_with(prefix))
    };
    if text.starts_with('#') {
        return Ok(text.find('\n').unwrap_or(text.len()));
    }
    if let Some(quote) = find_prefix(&["\"\"\"", "'''", "\"", "'"]) {
        let mut end = quote.len();
        while let Some(rest) = text.as_bytes().get(end..) {
            if rest.starts_with(quote.as_bytes()) {
                return Ok(end + quote.len());
            }
            end += if rest.starts_with(b"\\") { 2 } else { 1 };
        }
        return unsupported("a string without an end");
    }
    let pairs = ["**", "//", "==", "!=", "<=", ">=", "<<", ">>", "+=", "-=", "*=", "/=", "\\\n"];
    if let Some(pair) = find_prefix(&pairs) {
        return Ok(pair.len());
    }
    let continues = |position: usize, character: char| match character {
        '.' => is_number(text),
        '+' | '-' => is_number(text) && text[..position].ends_with(['e', 'E']),
        _ => character.is_ascii_alphanumeric() || character == '_',
    };
    Ok(match text.char_indices().find(|(position, character)| !continues(*position, *character)) {
        Some((0, symbol)) => symbol.len_utf8(),
        Some((end, _)) => end,
        None => text.len(),
    })
}

fn is_number(token: &str) -> bool {
    token.strip_prefix('.').unwrap_or(token).starts_with(|first: char| first.is_ascii_digit())
}

fn is_string(token: &str) -> bool {
    token.starts_with(['"', '\''])
}

fn is_name(token: &str) -> bool {
    token.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
        && !KEYWORDS.split(' ').any(|keyword| keyword == token)
}

fn binding_power(operator: &str) -> Option<u8> {
    Some(match operator {
        "or" => OR,
        "and" => 2,
        "==" | "!=" | "<" | "<=" | ">" | ">=" | "is" | "is not" | "in" | "not in" => COMPARISON,
        "|" => 5,
        "&" => 6,
        "+" | "-" => 7,
        "*" | "/" => 8,
        "**" => 10,
        _ => return None,
    })
}

struct Parser<'a, 'line> {
    tokens: &'line [&'a str],
    depth: usize,
}

impl<'a> Parser<'a, '_> {
    fn parse_assignment(&mut self) -> Result<(Node<'a>, Node<'a>)> {
        let target = self.parse_expression(CONDITIONAL)?;
        // Python does not evaluate the type annotation of a local variable.
        if self.accept(":") {
            let annotation = self.tokens.iter().take_while(|token| !["=", ";"].contains(token));
            self.skip(annotation.count());
        }
        self.require("=")?;
        Ok((target, self.parse_rest_of_line()?))
    }

    fn parse_rest_of_line(&mut self) -> Result<Node<'a>> {
        let node = self.parse_expression(CONDITIONAL)?;
        if self.tokens.is_empty() { Ok(node) } else { self.refuse() }
    }

    /// Parses an expression whose operators bind at least as tightly as `weakest`.
    fn parse_expression(&mut self, weakest: u8) -> Result<Node<'a>> {
        let outer_depth = self.depth;
        self.descend()?;
        let mut node = match *self.tokens {
            [operator @ ("not" | "-" | "~"), ..] => {
                self.skip(1);
                let power = if operator == "not" { NOT } else { SIGN };
                Node::Unary(operator, self.parse_expression(power)?.into())
            }
            _ => self.parse_operand()?,
        };
        let mut previous_power = CONDITIONAL;
        while let Some((operator, power)) = self.accept_operator(weakest) {
            if power == COMPARISON && previous_power == COMPARISON {
                return unsupported("a chained comparison");
            }
            previous_power = power;
            self.descend()?;
            let right = self.parse_expression(if operator == "**" { SIGN } else { power + 1 })?;
            node = Node::Binary(operator, node.into(), right.into());
        }
        if weakest == CONDITIONAL && self.accept("if") {
            let condition = self.parse_expression(OR)?.into();
            self.require("else")?;
            let otherwise = self.parse_expression(CONDITIONAL)?.into();
            node = Node::Conditional { condition, then: node.into(), otherwise };
        }
        self.depth = outer_depth;
        Ok(node)
    }

    fn accept_operator(&mut self, weakest: u8) -> Option<(&'a str, u8)> {
        let (operator, length) = match *self.tokens {
            ["is", "not", ..] => ("is not", 2),
            ["not", "in", ..] => ("not in", 2),
            [operator, ..] => (operator, 1),
            [] => return None,
        };
        let power = binding_power(operator).filter(|power| *power >= weakest)?;
        self.skip(length);
        Some((operator, power))
    }

    /// Parses an atom with the attributes, calls and indexes that follow it.
    fn parse_operand(&mut self) -> Result<Node<'a>> {
        let mut node = self.parse_atom()?;
        loop {
            node = if self.accept(".") {
                Node::Attribute(node.into(), self.parse_name()?)
            } else if self.accept("(") {
                Node::Call(node.into(), self.parse_items(")", Self::parse_argument)?)
            } else if self.accept("[") {
                let index = self.parse_expression(CONDITIONAL)?;
                self.require("]")?;
                Node::Index(node.into(), index.into())
            } else {
                return Ok(node);
            };
            self.descend()?;
        }
    }

    fn parse_atom(&mut self) -> Result<Node<'a>> {
        if self.accept("(") {
            let first = self.parse_expression(CONDITIONAL)?;
            return if self.accept(")") { Ok(first) } else { self.parse_list(first, ")") };
        }
        if self.accept("[") {
            let first = self.parse_expression(CONDITIONAL)?;
            if self.accept("for") {
                return self.parse_comprehension(first);
            }
            return self.parse_list(first, "]");
        }
        if self.accept("{") {
            return self.parse_items("}", Self::parse_entry).map(Node::Dictionary);
        }
        let node = match *self.tokens {
            [token, ..] if is_number(token) => Node::Number(token),
            [token, ..] if is_name(token) => Node::Name(token),
            [token, ..] if is_string(token) => {
                let text = &token[1..token.len() - 1];
                if text.contains(['\\', '\'', '"']) {
                    return unsupported("a string that contains a quote or a backslash");
                }
                Node::Text(text)
            }
            _ => return self.refuse(),
        };
        self.skip(1);
        Ok(node)
    }

    fn parse_list(&mut self, first: Node<'a>, end: &str) -> Result<Node<'a>> {
        let mut items = vec![first];
        if !self.accept(end) {
            self.require(",")?;
            items.extend(self.parse_items(end, |parser| parser.parse_expression(CONDITIONAL))?);
        }
        Ok(Node::List(items))
    }

    fn parse_comprehension(&mut self, element: Node<'a>) -> Result<Node<'a>> {
        let mut variables = vec![self.parse_name()?];
        while self.accept(",") {
            variables.push(self.parse_name()?);
        }
        self.require("in")?;
        let source = self.parse_expression(OR)?.into();
        self.require("]")?;
        Ok(Node::Comprehension { element: element.into(), variables, source })
    }

    fn parse_entry(&mut self) -> Result<(Node<'a>, Node<'a>)> {
        let key = self.parse_expression(CONDITIONAL)?;
        self.require(":")?;
        Ok((key, self.parse_expression(CONDITIONAL)?))
    }

    fn parse_argument(&mut self) -> Result<Node<'a>> {
        if let [name, "=", ..] = *self.tokens {
            self.skip(2);
            return Ok(Node::KeywordArgument(name, self.parse_expression(CONDITIONAL)?.into()));
        }
        self.parse_expression(CONDITIONAL)
    }

    fn parse_items<T>(&mut self, end: &str, parse: fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = Vec::new();
        while !self.accept(end) {
            items.push(parse(self)?);
            if self.tokens.first() != Some(&end) {
                self.require(",")?;
            }
        }
        Ok(items)
    }

    fn parse_name(&mut self) -> Result<&'a str> {
        match *self.tokens {
            [name, ..] if is_name(name) => {
                self.skip(1);
                Ok(name)
            }
            _ => self.refuse(),
        }
    }

    fn descend(&mut self) -> Result<()> {
        self.depth += 1;
        if self.depth > MAX_DEPTH { unsupported("a very deep expression") } else { Ok(()) }
    }

    fn skip(&mut self, count: usize) {
        self.tokens = &self.tokens[count..];
    }

    fn accept(&mut self, token: &str) -> bool {
        let is_next = self.tokens.first() == Some(&token);
        self.skip(usize::from(is_next));
        is_next
    }

    fn require(&mut self, token: &str) -> Result<()> {
        if self.accept(token) { Ok(()) } else { self.refuse() }
    }

    fn refuse<T>(&self) -> Result<T> {
        if self.tokens.is_empty() {
            return unsupported("a statement that is not an assignment");
        }
        unsupported(format!(
            "the syntax at `{}`",
            self.tokens[..self.tokens.len().min(4)].join(" ")
        ))
    }
}
