//! Splits the text of an expression into tokens.

use super::error::{Problem, Span};
use winnow::{
    Parser as _,
    ascii::{digit0, digit1},
    combinator::{alt, opt, repeat},
    error::EmptyError,
    token::{any, one_of, take_till, take_while},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenKind {
    /// A keyword, a function, or a name such as `user_id` or `profile:age`.
    Word,
    Number,
    /// A string with its quotes.
    String,
    /// An operator, punctuation, or any other character.
    Symbol,
    End,
}

#[derive(Debug, Clone, Copy)]
pub struct Token<'a> {
    pub kind: TokenKind,
    pub text: &'a str,
    pub span: Span,
}

impl Token<'_> {
    /// Whether the token is this symbol, or this keyword in any case.
    pub fn is(self, text: &str) -> bool {
        self.text.eq_ignore_ascii_case(text)
    }

    /// Refuses the token in the place of `expected`. If the token has a meaning in SQL or in a
    /// programming language, the error says what to write instead.
    pub fn refuse<T>(self, expected: &str) -> Result<T, Problem> {
        let advice = match self.text.to_ascii_lowercase().as_str() {
            "" => return self.span.refuse(format!("expected {expected}, but the expression ends")),
            "'" | "\"" => return self.span.refuse("this string has no closing quote"),
            "&&" | "&" => "write `and`",
            "||" | "|" => "write `or`",
            "!" | "~" => "write `not`",
            "%" => "for a remainder, write `a - b * floor(a / b)`",
            "**" | "^" => "for a power, write `pow(a, b)`",
            "//" => "for a division that rounds down, write `floor(a / b)`",
            "?" | "if" | "when" => "for a choice, write `if(condition, a, b)`",
            "between" => "write `a <= x and x <= b`",
            "[" => "to read from a list, write `element(list, index)`",
            "." | ":" => "name a feature as `view:feature`, without spaces",
            "@" => "name a feature without its view's version, or write `dot(a, b)` for a product",
            _ => return self.span.refuse(format!("expected {expected}")),
        };
        self.span.refuse(format!("`{}` is not allowed here; {advice}", self.text))
    }
}

/// The tokens of `text`, of which the last is [`TokenKind::End`].
pub fn split_tokens(text: &str) -> Vec<Token<'_>> {
    let text = text.trim_end();
    let mut tokens = Vec::new();
    let mut rest = text;
    loop {
        rest = rest.trim_start();
        let start = text.len() - rest.len();
        let kind = read_token(&mut rest).unwrap_or(TokenKind::End);
        let end = text.len() - rest.len();
        tokens.push(Token { kind, text: &text[start..end], span: Span { start, end } });
        if kind == TokenKind::End {
            return tokens;
        }
    }
}

/// Fails only at the end of the text.
fn read_token(rest: &mut &str) -> Result<TokenKind, EmptyError> {
    let letters = |least: usize| take_while(least.., ('a'..='z', 'A'..='Z', '0'..='9', '_'));
    let mantissa = alt(((digit1, opt(('.', digit0))).void(), ('.', digit1).void()));
    let exponent = (one_of(['e', 'E']), opt(one_of(['+', '-'])), digit1);
    // A doubled quote inside a string looks like two strings without a gap.
    let quoted = |quote: char| repeat::<_, _, (), _, _>(1.., (quote, take_till(0.., quote), quote));
    alt((
        // A number includes the letters after it, so that `7d` is refused as a whole.
        (mantissa, opt(exponent), letters(0)).value(TokenKind::Number),
        (letters(1), opt((':', letters(1)))).value(TokenKind::Word),
        alt((quoted('\''), quoted('"'))).value(TokenKind::String),
        alt(["==", "!=", "<>", "<=", ">=", "&&", "||", "**", "//"]).value(TokenKind::Symbol),
        any.value(TokenKind::Symbol),
    ))
    .parse_next(rest)
}
