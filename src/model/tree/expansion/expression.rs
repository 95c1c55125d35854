//! Parses the contents of `${...}`: a name, or integer arithmetic on numbers and names. There are
//! no functions, conditions or loops.

use std::ops::Range;

use crate::util::input::limits::NESTING;

/// The parsed contents of a `${...}`. The `${env.NAME:-...}` forms are handled elsewhere. Ranges
/// are byte offsets in the text given to [`parse`].
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Expression {
    /// An integer.
    Number(i64),
    /// A name, which may contain dots.
    Name(String, Range<usize>),
    /// A negation, `-x`.
    Minus(Box<Expression>),
    /// A binary operation, such as `x + y`.
    Operation(Box<Expression>, char, Box<Expression>, Range<usize>),
}

/// A syntax error in an expression.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SyntaxError {
    /// The byte range of the error in the text.
    pub range: Range<usize>,
    /// The error message.
    pub message: String,
}

/// Parses the text between the braces.
pub(crate) fn parse(text: &str) -> Result<Expression, SyntaxError> {
    let mut parser = Parser { text, at: 0, operands: 0 };
    let expression = parser.sum()?;
    match parser.peek() {
        None => Ok(expression),
        Some(c) => Err(parser.error(format!("`{c}` is not expected here"))),
    }
}

/// Applies an operator to 64-bit integers. Overflow and division by zero are errors.
pub(crate) fn compute(left: i64, operator: char, right: i64) -> Result<i64, String> {
    if matches!(operator, '/' | '%') && right == 0 {
        return Err("division by zero".to_owned());
    }
    let result = match operator {
        '+' => left.checked_add(right),
        '-' => left.checked_sub(right),
        '*' => left.checked_mul(right),
        '/' => left.checked_div(right),
        _ => left.checked_rem(right),
    };
    result.ok_or_else(|| format!("{left} {operator} {right} does not fit into 64 bits"))
}

struct Parser<'t> {
    text: &'t str,
    at: usize,
    /// Every operand can add a level to the expression, which is evaluated recursively.
    operands: usize,
}

impl Parser<'_> {
    fn sum(&mut self) -> Result<Expression, SyntaxError> {
        let start = self.skip_whitespace();
        let mut left = self.product()?;
        while let Some(operator @ ('+' | '-')) = self.peek() {
            self.at += 1;
            let right = self.product()?;
            left = Expression::Operation(Box::new(left), operator, Box::new(right), start..self.at);
        }
        Ok(left)
    }

    fn product(&mut self) -> Result<Expression, SyntaxError> {
        let start = self.skip_whitespace();
        let mut left = self.atom()?;
        while let Some(operator @ ('*' | '/' | '%')) = self.peek() {
            self.at += 1;
            let right = self.atom()?;
            left = Expression::Operation(Box::new(left), operator, Box::new(right), start..self.at);
        }
        Ok(left)
    }

    fn atom(&mut self) -> Result<Expression, SyntaxError> {
        NESTING.add(&mut self.operands, 1).map_err(|exceeded| self.error(exceeded))?;

        let atom = match self.peek() {
            None => return Err(self.error("a name or a number is missing")),
            Some('-') => {
                self.at += 1;
                Expression::Minus(Box::new(self.atom()?))
            }
            Some('(') => {
                self.at += 1;
                let inner = self.sum()?;
                if self.peek() != Some(')') {
                    return Err(self.error("a `)` is missing"));
                }
                self.at += 1;
                inner
            }
            Some(c) if c.is_ascii_digit() => {
                let range = self.take_while(|c| c.is_ascii_alphanumeric() || c == '_');
                let digits = &self.text[range.clone()];
                let number = digits.parse();
                Expression::Number(number.map_err(|_| SyntaxError {
                    message: format!("`{digits}` is not a 64-bit integer"),
                    range,
                })?)
            }
            Some(c) if c.is_ascii_alphabetic() || c == '_' => {
                let range = self.take_while(|c| c.is_ascii_alphanumeric() || c == '_' || c == '.');
                Expression::Name(self.text[range.clone()].to_owned(), range)
            }
            Some(c) => return Err(self.error(format!("`{c}` is not expected here"))),
        };
        Ok(atom)
    }

    /// Skips whitespace and returns the offset of the next token.
    fn skip_whitespace(&mut self) -> usize {
        let rest = &self.text[self.at..];
        self.at += rest.len() - rest.trim_start().len();
        self.at
    }

    fn peek(&mut self) -> Option<char> {
        self.skip_whitespace();
        self.text[self.at..].chars().next()
    }

    fn take_while(&mut self, fits: impl Fn(char) -> bool) -> Range<usize> {
        let start = self.at;
        let rest = &self.text[start..];
        self.at += rest.find(|c| !fits(c)).unwrap_or(rest.len());
        start..self.at
    }

    fn error(&self, message: impl Into<String>) -> SyntaxError {
        let width = self.text[self.at..].chars().next().map_or(0, char::len_utf8);
        SyntaxError { range: self.at..self.at + width, message: message.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str) -> Result<i64, String> {
        fn walk(expression: &Expression) -> Result<i64, String> {
            match expression {
                Expression::Number(n) => Ok(*n),
                Expression::Name(..) => Ok(2),
                Expression::Minus(inner) => compute(0, '-', walk(inner)?),
                Expression::Operation(left, operator, right, _) => {
                    compute(walk(left)?, *operator, walk(right)?)
                }
            }
        }
        walk(&parse(text).map_err(|wrong| wrong.message)?)
    }

    #[test]
    fn arithmetic_is_evaluated_and_malformed_expressions_are_rejected() {
        assert_eq!(value("3000 + 100 * instance + 5"), Ok(3205));
        assert_eq!(value("(1 + 2) * -3 % 4"), Ok(-1));
        assert_eq!(value(" 10 - 2 - 3 "), Ok(5));
        for text in [
            "",
            "1 +",
            "(1",
            "1 / 0",
            "9223372036854775807 + 1",
            "99999999999999999999",
            "1 2",
            "a ! b",
            "2x",
        ] {
            assert!(value(text).is_err(), "{text}");
        }
        assert!(value(&"(".repeat(10_000)).is_err());
    }
}
