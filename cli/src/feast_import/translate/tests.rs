//! Checks what is translated and what is refused. `clients/feast-atoll/tests/test_import.py`
//! compares the values of translated functions with Feast's.

use super::*;

fn translate_body(mode: Mode, body: &str) -> Result<String> {
    let columns = [("a", Kind::Float), ("n", Kind::Integer), ("flag", Kind::Bool)];
    let inputs = columns.map(|(name, kind)| (name.to_owned(), Term::input(name, kind)));
    let source = format!("def f(t):\n a = t['a']\n n = t['n']\n flag = t['flag']\n {body}");
    let mut columns = translate(&source, mode, inputs.into())?;
    Ok(columns.remove("y").map_or_default(|column| column.text))
}

fn translate_value(mode: Mode, value: &str) -> Result<String> {
    translate_body(mode, &format!("return {{'y': {value}}}"))
}

#[test]
fn operators_bind_as_in_python() {
    for (python, expected) in [
        ("a - n - 1_000", "(a - n) - 1000"),
        ("a + n * .5e-1", "a + (n * 0.05)"),
        ("-a ** 2", "-(a * a)"),
        ("a ** -n ** 3 * 4", "pow(a, -pow(n, 3)) * 4"),
        ("a / 10 ** 12", "a / 1000000000000"),
        ("not a is None and n is not None", "(not (a is null)) and (n is not null)"),
        ("1 if a is None else 2 if n is None else 3", "if(a is null, 1, if(n is null, 2, 3))"),
    ] {
        assert_eq!(translate_value(Mode::Singleton, python).unwrap(), expected);
    }
}

#[test]
fn two_variables_share_a_table_unless_it_is_copied() {
    let body = "t['y'] = a\n same = t\n other = t.copy()\n same['y'] = n\n return";
    assert_eq!(translate_body(Mode::Pandas, &format!("{body} t")).unwrap(), "n");
    assert_eq!(translate_body(Mode::Pandas, &format!("{body} other")).unwrap(), "a");
}

#[test]
fn code_that_only_resembles_an_expression_is_refused_with_the_reason() {
    for (mode, python, reason) in [
        (Mode::Pandas, "a - a.mean()", "`.mean()`"),
        (Mode::Pandas, "a * RATE", "`RATE` from outside"),
        (Mode::Pandas, "(a > 1) + (n > 1)", "`+` between"),
        (Mode::Pandas, "flag | (n > 1)", "`|` between"),
        (Mode::Pandas, "a is None", "`is` between"),
        (Mode::Pandas, "a.astype(int)", "`int(a)`"),
        (Mode::Pandas, "np.where(a, 1, 2)", "`np.where(a, 1, 2)`"),
        (Mode::Pandas, "np.log(a, where=flag)", "`where`"),
        (Mode::Pandas, "np.floor(np.log(a) / np.log(2))", "`np.floor` on the rounded result"),
        (Mode::Pandas, "np.exp(a) > 1000", "`>` on the rounded result"),
        (Mode::Pandas, "a.astype('float32') == 0.5", "`==` on the rounded result"),
        (Mode::Pandas, "n // 2", "`// 2"),
        (Mode::Pandas, "1", "one value for each row"),
        (Mode::Python, "a + n", "whole list"),
        (Mode::Python, "[x / max(a) for x in a]", "whole list"),
        (Mode::Python, "[x for x in a if x]", "`if x"),
        (Mode::Singleton, "0 < a < 1", "chained comparison"),
        (Mode::Singleton, "~(a > 1)", "`~` on"),
        (Mode::Singleton, "f'{a}'", "syntax"),
        (Mode::Singleton, "math.log(a, 2)", "`math.log(a, 2)`"),
    ] {
        let error = translate_value(mode, python).unwrap_err().to_string();
        assert!(error.contains(reason), "{python}: {error}");
    }
}

#[test]
fn no_statement_is_skipped() {
    for statement in ["a += 1", "change(t)", "if n:\n  a = n", "import cupy as np", "a = 1; n = 2"]
    {
        let body = format!("{statement}\n return t");
        assert!(translate_body(Mode::Pandas, &body).is_err(), "{statement}");
    }
    assert!(python::parse("@cached\ndef f(t):\n return t").is_err());
}

#[test]
fn huge_and_truncated_functions_are_refused() {
    for part in ["(", "-", "a + ", "a."] {
        assert!(translate_value(Mode::Pandas, &format!("{}a", part.repeat(10_000))).is_err());
    }
    let doubling = format!("{}return t", "a = a + a\n ".repeat(100));
    assert!(translate_body(Mode::Pandas, &doubling).is_err());
    let body = "'''Päivää \\ä'''\n return {'y': [x * 1e-3 for x, _ in zip(a, n)]}";
    assert_eq!(translate_body(Mode::Python, body).unwrap(), "a * 0.001");
    for (end, _) in body.char_indices() {
        assert!(translate_body(Mode::Python, &body[..end]).is_err());
    }
}
