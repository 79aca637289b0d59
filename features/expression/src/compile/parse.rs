//! The grammar of expressions.
//!
//! The result is a list in postfix order and not a tree, so nothing that reads or drops it needs
//! recursion. The parser reads chains such as `a + b + c` in a loop, and limits all nesting.

use super::{
    error::{Problem, Span},
    functions::{Function, Signature},
    tokens::{Token, TokenKind, split_tokens},
};
use crate::{Operator, limits::NESTING};
use proto::{types::ScalarType, value::TypedValue};

const KEYWORDS: [&str; 5] = ["and", "or", "not", "in", "is"];

/// A part of an expression. Its span includes its operands.
pub struct Node<'a> {
    pub kind: NodeKind<'a>,
    pub span: Span,
}

pub enum NodeKind<'a> {
    Null,
    Literal(TypedValue, ScalarType),
    Name(&'a str),
    /// Applies a function or an operator to the last `operand_count` values.
    Apply {
        function: Function,
        operand_count: usize,
    },
}

/// How tightly operators bind, from the weakest to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    Lowest,
    Or,
    And,
    Not,
    Comparison,
    Sum,
    Product,
    Sign,
}

pub fn parse(text: &str) -> Result<Vec<Node<'_>>, Problem> {
    let mut parser =
        Parser { tokens: split_tokens(text), position: 0, nesting: 0, nodes: Vec::new() };
    parser.read_expression(Precedence::Lowest)?;
    if parser.peek().kind != TokenKind::End {
        return parser.peek().refuse("an operator or the end of the expression");
    }
    Ok(parser.nodes)
}

struct Parser<'a> {
    tokens: Vec<Token<'a>>,
    position: usize,
    nesting: usize,
    nodes: Vec<Node<'a>>,
}

impl<'a> Parser<'a> {
    /// Reads an operand and all following operators that bind more tightly than `outer`.
    fn read_expression(&mut self, outer: Precedence) -> Result<(), Problem> {
        let start = self.peek().span;
        self.read_operand()?;
        let mut previous = outer;
        while let Some((precedence, function)) = find_infix_operator(self.peek())
            && precedence > outer
        {
            if previous == Precedence::Comparison && precedence == Precedence::Comparison {
                return self.peek().span.refuse(
                    "comparisons cannot be chained; write `a < b and b < c`, or add parentheses",
                );
            }
            // Readers would disagree about the meaning of `a + b is null + 1`.
            if previous != outer && precedence > previous {
                return self
                    .peek()
                    .span
                    .refuse("put parentheses around the test before this operator");
            }
            previous = precedence;
            if function.operator == Operator::IsNull {
                self.read_null_test(function, start)?;
            } else if function.operator == Operator::In {
                self.read_membership_test(function, start)?;
            } else {
                self.advance();
                self.read_expression(precedence)?;
                self.apply(function, 2, start);
            }
        }
        Ok(())
    }

    fn read_nested(&mut self, outer: Precedence) -> Result<(), Problem> {
        if self.nesting == NESTING {
            return self.peek().span.refuse(format!(
                "the expression is nested more than {NESTING} levels deep; move a part of it to \
                 an earlier computed feature"
            ));
        }
        self.nesting += 1;
        self.read_expression(outer)?;
        self.nesting -= 1;
        Ok(())
    }

    /// Reads `is null` or `is not null`.
    fn read_null_test(&mut self, function: Function, start: Span) -> Result<(), Problem> {
        self.advance();
        let is_negated = self.accept("not");
        self.require("null", "`null`, as in `x is null` or `x is not null`")?;
        self.apply(function, 1, start);
        if is_negated {
            self.apply(Function::NOT, 1, start);
        }
        Ok(())
    }

    /// Reads `in` or `not in`, and then literals in brackets or a list feature.
    fn read_membership_test(&mut self, function: Function, start: Span) -> Result<(), Problem> {
        let is_negated = self.accept("not");
        self.require("in", "`in` after `not`")?;
        if self.peek().is("(") || self.peek().is("[") {
            let closing = if self.advance().is("(") { ")" } else { "]" };
            if self.peek().is(closing) {
                return self.peek().refuse("at least one value");
            }
            let count = self.read_arguments(closing)?;
            self.apply(function, 1 + count, start);
        } else {
            self.read_operand()?;
            self.apply(Function::new(Operator::CountOf, Signature::InList), 2, start);
        }
        if is_negated {
            self.apply(Function::NOT, 1, start);
        }
        Ok(())
    }

    fn read_operand(&mut self) -> Result<(), Problem> {
        let token = self.advance();
        let is_keyword = KEYWORDS.iter().any(|keyword| token.is(keyword));
        let kind = match token.kind {
            TokenKind::Number => parse_number(token.text, token.span)?,
            TokenKind::String => parse_string(token.text),
            TokenKind::Symbol if token.is("(") => {
                self.read_nested(Precedence::Lowest)?;
                return self.require(")", "an operator or `)`");
            }
            // The sign is part of the literal, so that the index in `element(x, -1)` is an integer.
            TokenKind::Symbol if token.is("-") && self.peek().kind == TokenKind::Number => {
                let number = self.advance();
                parse_number(&format!("-{}", number.text), token.span.join(number.span))?
            }
            TokenKind::Symbol if token.is("-") => {
                self.read_nested(Precedence::Sign)?;
                let function = Function::new(Operator::Negate, Signature::Arithmetic);
                NodeKind::Apply { function, operand_count: 1 }
            }
            TokenKind::Word if token.is("not") => {
                self.read_nested(Precedence::Not)?;
                NodeKind::Apply { function: Function::NOT, operand_count: 1 }
            }
            TokenKind::Word if token.is("null") => NodeKind::Null,
            TokenKind::Word if token.is("true") || token.is("false") => {
                NodeKind::Literal(TypedValue::Bool(token.is("true")), ScalarType::Bool)
            }
            TokenKind::Word if !is_keyword && self.accept("(") => {
                let named = Function::find(token.text, token.span)?;
                let operand_count = self.read_arguments(")")?;
                named.check_argument_count(operand_count, self.span_from(token.span))?;
                NodeKind::Apply { function: named.function.clone(), operand_count }
            }
            TokenKind::Word if !is_keyword => NodeKind::Name(token.text),
            TokenKind::Word | TokenKind::Symbol | TokenKind::End => return token.refuse("a value"),
        };
        self.nodes.push(Node { kind, span: self.span_from(token.span) });
        Ok(())
    }

    /// Reads expressions up to the `closing` bracket, and returns their number.
    fn read_arguments(&mut self, closing: &str) -> Result<usize, Problem> {
        let mut count = 0;
        while !self.accept(closing) {
            self.read_nested(Precedence::Lowest)?;
            count += 1;
            if !self.peek().is(closing) && !self.accept(",") {
                return self.peek().refuse(&format!("`,` or `{closing}`"));
            }
        }
        Ok(count)
    }

    fn apply(&mut self, function: Function, operand_count: usize, start: Span) {
        let kind = NodeKind::Apply { function, operand_count };
        self.nodes.push(Node { kind, span: self.span_from(start) });
    }

    /// The span from `start` to the last token that was read.
    fn span_from(&self, start: Span) -> Span {
        start.join(self.tokens[self.position - 1].span)
    }

    fn peek(&self) -> Token<'a> {
        self.tokens[self.position]
    }

    fn advance(&mut self) -> Token<'a> {
        let token = self.peek();
        if token.kind != TokenKind::End {
            self.position += 1;
        }
        token
    }

    fn accept(&mut self, text: &str) -> bool {
        let is_next = self.peek().is(text);
        if is_next {
            self.advance();
        }
        is_next
    }

    fn require(&mut self, text: &str, expected: &str) -> Result<(), Problem> {
        if self.accept(text) { Ok(()) } else { self.peek().refuse(expected) }
    }
}

fn find_infix_operator(token: Token<'_>) -> Option<(Precedence, Function)> {
    let (precedence, operator, signature) = match token.text.to_ascii_lowercase().as_str() {
        "or" => (Precedence::Or, Operator::Or, Signature::Logic),
        "and" => (Precedence::And, Operator::And, Signature::Logic),
        "=" | "==" => (Precedence::Comparison, Operator::Equal, Signature::Equality),
        "!=" | "<>" => (Precedence::Comparison, Operator::NotEqual, Signature::Equality),
        "<" => (Precedence::Comparison, Operator::Less, Signature::Order),
        "<=" => (Precedence::Comparison, Operator::LessOrEqual, Signature::Order),
        ">" => (Precedence::Comparison, Operator::Greater, Signature::Order),
        ">=" => (Precedence::Comparison, Operator::GreaterOrEqual, Signature::Order),
        "is" => (Precedence::Comparison, Operator::IsNull, Signature::NullTest),
        "in" | "not" => (Precedence::Comparison, Operator::In, Signature::InLiterals),
        "+" => (Precedence::Sum, Operator::Add, Signature::Arithmetic),
        "-" => (Precedence::Sum, Operator::Subtract, Signature::Arithmetic),
        "*" => (Precedence::Product, Operator::Multiply, Signature::Arithmetic),
        "/" => (Precedence::Product, Operator::Divide, Signature::Arithmetic),
        _ => return None,
    };
    Some((precedence, Function::new(operator, signature)))
}

fn parse_number(text: &str, span: Span) -> Result<NodeKind<'static>, Problem> {
    if let Ok(integer) = text.parse() {
        return Ok(NodeKind::Literal(TypedValue::Int64(integer), ScalarType::Int64));
    }
    match text.parse::<f64>() {
        Ok(float) if float.is_infinite() => span.refuse("this number does not fit a float64"),
        Ok(float) if text.contains(['.', 'e', 'E']) => {
            Ok(NodeKind::Literal(TypedValue::Float64(float), ScalarType::Float64))
        }
        Ok(_) => span.refuse("this integer does not fit an int64; add `.0` to make it a float"),
        Err(_) => span
            .refuse("this is not a number; write it like `3600`, `0.5` or `1e6`, without a unit"),
    }
}

fn parse_string(quoted: &str) -> NodeKind<'static> {
    let quote = &quoted[..1];
    let text = quoted[1..quoted.len() - 1].replace(&quote.repeat(2), quote);
    NodeKind::Literal(TypedValue::String(text), ScalarType::String)
}
