//! The programs that the compiler builds, its errors and its limits.

use crate::create_compiler;
use expression::{Compiler, limits};
use proto::types::ScalarType;

fn create_ranker() -> Compiler {
    create_compiler([
        ("user_id", "int64"),
        ("request:user_id", "int64"),
        ("request:x", "float64"),
        ("request:query", "vector<int8, 4>"),
        ("item:price", "float32"),
        ("item:seen", "timestamp"),
        ("item:ids", "list<int32>"),
        ("item:tags", "list<string>"),
        ("item:embedding", "vector<float32, 8>"),
    ])
}

#[track_caller]
fn assert_refused(compiler: &mut Compiler, text: &str, expected: &str) {
    let message = compiler.add("score", text).unwrap_err().to_string();
    assert!(message.lines().next().unwrap().contains(expected), "{message}");
}

#[test]
fn equal_steps_are_shared_and_outputs_list_their_indirect_inputs() {
    let mut compiler = create_ranker();
    compiler.add("a", "user_id + 1").unwrap();
    compiler.add("b", "dot(query, query)").unwrap();
    compiler.add("c", "(request:user_id + 1.0) * computed:b").unwrap();
    let program = compiler.finish();
    let names: Vec<_> = program.steps().iter().map(|step| step.operator.name()).collect();
    assert_eq!(names, ["input", "to_float", "literal", "add", "input", "dot", "multiply"]);
    let inputs: Vec<_> = program.outputs().iter().map(|output| output.inputs.clone()).collect();
    assert_eq!(inputs, [vec![0], vec![1], vec![0, 1]]);
    assert_eq!(program.work_per_row(), 4);
}

#[test]
fn refused_expression_leaves_no_steps_or_inputs() {
    let mut compiler = create_ranker();
    compiler.add("a", "user_id + x + item:seen").unwrap_err();
    compiler.add("a", "x").unwrap();
    let mut fresh = create_ranker();
    fresh.add("a", "x").unwrap();
    assert_eq!(compiler.finish(), fresh.finish());
}

#[test]
fn ambiguous_name_needs_its_prefix() {
    let mut compiler = create_ranker();
    compiler.add("x", "x + 1").unwrap();
    assert_refused(&mut compiler, "x", "write `request:x` or `computed:x`");
    assert_eq!(compiler.add("score", "request:x < computed:x"), Ok(ScalarType::Bool));
    assert_refused(&mut compiler, "1", "defined twice");
}

#[test]
fn carets_are_under_the_place_also_in_long_texts_with_several_lines() {
    let error = create_ranker().add("score", "'é' = 'e' and\nhour(item:price) > 1\n").unwrap_err();
    let expected = [
        "at character 20: expected timestamp, but this is float64",
        "    'é' = 'e' and hour(item:price) > 1",
        "                       ^^^^^^^^^^",
    ];
    assert_eq!(error.to_string(), expected.join("\n"));

    let sum = ["x"; 50].join(" + ");
    let message = create_ranker().add("score", &format!("{sum} % {sum}")).unwrap_err().to_string();
    let lines: Vec<&str> = message.lines().collect();
    assert_eq!(lines[1].find('%'), lines[2].find('^'));
    assert!(lines[1].starts_with("    ...") && lines[1].ends_with("..."), "{message}");
}

#[test]
fn nesting_is_limited_before_it_can_exhaust_the_stack() {
    let nest = |depth| format!("{}x{}", "abs(".repeat(depth), ")".repeat(depth));
    create_ranker().add("score", &nest(limits::NESTING)).unwrap();
    assert_refused(&mut create_ranker(), &nest(limits::NESTING + 1), "levels deep");
    for opening in ["(", "-", "not ", "x in [", "x in not ", "x or x and x < x + x * ("] {
        let text = opening.repeat(limits::TEXT_BYTES / opening.len());
        assert_refused(&mut create_ranker(), &text, "levels deep");
    }
}

#[test]
fn long_sum_is_accepted_but_chains_are_limited_through_earlier_features() {
    let mut compiler = create_ranker();
    compiler.add("sum", &format!("x{}", " + x".repeat(limits::CHAIN))).unwrap();
    assert_refused(&mut compiler, "sum + 1", "chain of more than 128");
    assert_refused(&mut compiler, &["x"; 4_000].join("*"), "chain of more than 128");
}

#[test]
fn size_of_a_service_is_limited() {
    let mut compiler = create_ranker();
    assert_refused(&mut compiler, &"x".repeat(limits::TEXT_BYTES + 1), "longer than");
    let list_ids = |first| format!("user_id in {:?}", Vec::from_iter(first..first + 1_000));
    for index in 0..4 {
        compiler.add(&format!("feature_{index}"), &list_ids(index * 1_000)).unwrap();
    }
    assert_refused(&mut compiler, &list_ids(4_000), "more than 4096");
    let texts = (0..=limits::TEXT_STEPS).map(|index| format!("lower('{index}')"));
    let text = format!("coalesce({})", texts.collect::<Vec<_>>().join(", "));
    assert_refused(&mut create_ranker(), &text, "more than 64 different texts");
    for index in 4..limits::EXPRESSIONS {
        compiler.add(&format!("feature_{index}"), "x").unwrap();
    }
    assert_refused(&mut compiler, "x", "at most 256");
}

#[test]
fn syntax_errors_say_what_to_write() {
    for (text, expected) in [
        ("", "expected a value, but the expression ends"),
        ("(x + 1", "`)`"),
        ("least(x 1)", "expected `,` or `)`"),
        ("x > 0 && x < 1", "write `and`"),
        ("!true", "write `not`"),
        ("x % 2", "floor(a / b)"),
        ("x ** 2", "pow(a, b)"),
        ("0 < x < 1", "cannot be chained"),
        ("x is null + 1", "parentheses"),
        ("item.price", "`view:feature`"),
        ("item:ids[0]", "element(list, index)"),
        ("case when x then 1 end", "if(condition, a, b)"),
        ("x = 'open", "no closing quote"),
        ("x in ()", "at least one value"),
        ("7d", "without a unit"),
        ("9223372036854775808", "does not fit an int64"),
        ("1e999", "does not fit a float64"),
        ("pow(x)", "takes 2 arguments, but got 1"),
        ("hour()", "takes 1 or 2 arguments, but got 0"),
        ("min(x, 1)", "or `least(a, b)` for single values"),
    ] {
        assert_refused(&mut create_ranker(), text, expected);
    }
}

#[test]
fn unknown_names_get_suggestions() {
    for (text, expected) in [
        ("log(x)", "ln(x)"),
        ("cosin(query, query)", "did you mean `cosine`?"),
        ("uppercase(x)", "the functions are abs,"),
        ("price", "did you mean `item:price`?"),
        ("item:prize", "did you mean `item:price`?"),
        ("item:weight", "add it to `inputs`"),
        ("request:device", "declare it"),
        ("now", "did you mean `now()`?"),
        ("score + 1", "cannot use itself"),
        ("computed:later", "not an earlier computed feature"),
    ] {
        assert_refused(&mut create_ranker(), text, expected);
    }
}

#[test]
fn type_errors_say_what_to_write() {
    for (text, expected) in [
        ("x = null", "x is null"),
        ("x in (1, null)", "x is null"),
        ("item@2:seen", "without its view's version"),
        ("null", "has no type"),
        ("if(true, null, null)", "has no type"),
        ("now() - item:seen", "seconds(from, to)"),
        ("user_id = '1'", "int64 and string"),
        ("true = 1", "bool and int64"),
        ("true < false", "no order"),
        ("if(x, 1, 2)", "write a condition"),
        ("least('a', 'b')", "a number or a timestamp"),
        ("query", "use `dot` or `cosine`"),
        ("dot(query, item:embedding)", "4 and 8 elements"),
        ("user_id in (x, 1)", "only contain literals"),
        ("x in item:ids", "expected int64"),
        ("element(item:ids, 1 + 1)", "arithmetic always gives a float64"),
        ("overlap(item:ids, item:tags)", "expected list<int64>"),
        ("median(item:tags)", "a list of numbers"),
        ("max(item:tags)", "a list of numbers or timestamps"),
        ("contains(item:tags, 'a')", "write `x in list`"),
        ("concat('a', x)", "write `int(x)`"),
        ("split('a b', ' ')", "expected a single value"),
        ("hour(now(), 'Berlin')", "is not a time zone"),
    ] {
        assert_refused(&mut create_ranker(), text, expected);
    }
}
