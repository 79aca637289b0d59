//! Tests which definition files the parser accepts and refuses, and the position of each error.

use super::{SHOP, parse_yaml};
use crate::{ObjectPositions, definition::ViewResidency, literal::Literal};

fn check_error(yaml: &str, line: u64, words: &[&str]) {
    let error = parse_yaml("shop.yaml", yaml).unwrap_err();
    let text = error.to_string();
    assert_eq!(error.line, line, "{text}");
    let position = format!("shop.yaml:{line}:{}: ", error.column);
    assert!(text.starts_with(&position), "{text}");
    for word in words {
        assert!(text.contains(word), "{word:?} is not in {text:?}");
    }
}

#[test]
fn example_file_is_parsed_as_written() {
    let files = parse_yaml("shop.yaml", SHOP).unwrap();
    let view = &files[0].views[0];
    assert_eq!((view.version, view.ttl.unwrap().to_string().as_str()), (1, "30d"));
    assert!(matches!(&view.regions, Some(ViewResidency::Only(names)) if names[0].as_str() == "eu"));
    assert_eq!(view.features[0].default, Some(Literal::Integer(0)));
    assert_eq!(view.features[1].default, None);
    assert_eq!(files[0].services[0].features[0].to_string(), "activity:*");
}

#[test]
fn each_yaml_document_is_a_definition_file() {
    let files = parse_yaml("a.yaml", "project: a\n---\nproject: b\n").unwrap();
    assert_eq!(files.len(), 2);
}

#[test]
fn nan_and_infinity_are_valid_defaults() {
    let yaml = |default: &str| {
        format!(
            "project: p\nentities: [{{name: e, keys: [{{name: k, type: int64}}]}}]\nviews:\n  - name: v\n    \
             entity: e\n    features: [{{name: f, type: float64, default: {default}}}]\n"
        )
    };
    for (written, stored) in [(".nan", "NaN"), ("-.inf", "-Infinity"), ("\"Infinity\"", "Infinity")]
    {
        let files = parse_yaml("f.yaml", &yaml(written)).unwrap();
        assert_eq!(files[0].views[0].features[0].default, Some(Literal::Text(stored.into())));
    }
    let none = parse_yaml("f.yaml", &yaml("null")).unwrap();
    assert_eq!(none[0].views[0].features[0].default, Some(Literal::Null));
}

#[test]
fn errors_name_the_line() {
    check_error(&SHOP.replace("type: int32", "type: int33"), 19, &["int33", "types are bool"]);
    check_error(&SHOP.replace("name: orders,", "name: Orders,"), 19, &["Orders", "lower-case"]);
    check_error(
        &SHOP.replace("name: views,", "name: orders,"),
        20,
        &["feature orders is defined twice"],
    );
    check_error(&SHOP.replace("ttl: 30d", "ttl: 30 days"), 15, &["30 days", "none"]);
    check_error(&SHOP.replace("ttl: 30d", "tlt: 30d"), 15, &["tlt"]);
    check_error(&SHOP.replace("default: 0", "default: zero"), 19, &["zero", "int32"]);
    check_error(&SHOP.replace("default: 0", "default: 5000000000"), 19, &["int32"]);
    check_error(&SHOP.replace("combine: sum", "combine: max, default: x"), 20, &["\"x\""]);
    check_error(&SHOP.replace("activity:*", "activity"), 24, &["no colon"]);
    check_error(&SHOP.replace("shard_by: [customer_id]", "shard_by: [item, item]"), 8, &["twice"]);
    check_error(&SHOP.replace("[eu]", "[]"), 16, &["regions"]);
    check_error("project: shop\nviews: 3\n", 2, &[]);
    check_error("", 1, &["project: NAME"]);
    check_error("services:\n  web:\n    image: nginx\n", 1, &["not a definition file"]);
    let keys = "keys: [{ name: customer_id, type: int64 }]";
    check_error(&SHOP.replacen(keys, "keys: [customer_id]", 1), 5, &[keys]);
    check_error(&SHOP.replacen(keys, "keys: customer_id", 1), 5, &["keys is a list"]);
    check_error("project: shop\nonline_store: { type: redis }\n", 1, &["Feast"]);
    check_error(&SHOP.replace('"', ""), 21, &["in quotes"]);
    check_error("project: shop\nproject: shop\n", 2, &["project"]);
}

#[test]
fn oversized_files_are_refused() {
    let features: Vec<_> =
        (0..2_049).map(|n| format!("      - {{ name: f{n}, type: bool }}\n")).collect();
    let view = format!(
        "project: p\nviews:\n  - name: v\n    entity: e\n    features:\n{}",
        features.concat()
    );
    check_error(&view, 6, &["2049", "2048"]);
    let wide: Vec<_> = (0..16)
        .map(|n| format!("      - {{ name: f{n}, type: \"vector<float32, 16384>\" }}\n"))
        .collect();
    let view =
        format!("project: p\nviews:\n  - name: v\n    entity: e\n    features:\n{}", wide.concat());
    check_error(&view, 6, &["split the view"]);
    let nested = format!("project: p\nviews: {}{}\n", "[".repeat(200), "]".repeat(200));
    assert!(parse_yaml("n.yaml", &nested).is_err());
    let with_default = |default: String| SHOP.replace("default: 0", &format!("default: {default}"));
    for depth in [13, 200, 100_000] {
        check_error(
            &with_default("[".repeat(depth) + &"]".repeat(depth)),
            19,
            &["more than 16 levels"],
        );
    }
    let documents = "---\nproject: p\n".repeat(4_097);
    check_error(&documents, 8_193, &["more than 4096 YAML documents"]);
    let long = format!("project: p # {}\n", "x".repeat(9 << 20));
    assert!(parse_yaml("n.yaml", &long).unwrap_err().to_string().contains("split it"));
}

#[test]
fn all_features_of_a_view_may_merge_one_anchor() {
    let mut yaml = "project: p\nviews:\n".to_owned();
    yaml += "  - { name: first, features: [&base { name: f, type: float64, default: 0.5 }] }\n";
    let features: Vec<_> =
        (0..2_000).map(|number| format!("{{ <<: *base, name: f{number} }}")).collect();
    for number in 0..6 {
        yaml += &format!("  - {{ name: v{number}, features: [{}] }}\n", features.join(", "));
    }
    let files = parse_yaml("p.yaml", &yaml).unwrap();
    let last = &files[0].views[6].features[1_999];
    assert_eq!((last.name.as_str(), &last.default), ("f1999", &Some(Literal::Float(0.5))));
}

#[test]
fn aliases_cannot_repeat_more_text_than_a_file_may_have() {
    let yaml = format!(
        "project: p\nviews: [{{ tags: [&long {}{}] }}]\n",
        "x".repeat(1 << 20),
        ", *long".repeat(20)
    );
    check_error(&yaml, 2, &["8388608 bytes of text, including what its aliases repeat"]);
}

#[test]
fn errors_name_causes_that_are_hard_to_see() {
    check_error("project: shop\nservices:\n", 2, &["services is empty, but must be a list"]);
    check_error("project: shop\nviews:\n# none yet\nservices: []\n", 2, &["views is empty"]);
    check_error(&SHOP.replace("name: model_v1", "name:"), 23, &["name is empty"]);
    check_error(
        &SHOP.replace("type: int32, default: 0", "type: string, default: 01234"),
        19,
        &["in quotes"],
    );
    check_error(&SHOP.replace("project: ", "project:\u{a0}"), 2, &["no-break space", "U+00A0"]);
    check_error(&SHOP.replace("    ttl", "  \u{a0} ttl"), 15, &["no-break space"]);
    check_error(&format!("```yaml{SHOP}```\n"), 1, &["Markdown code block"]);
    let harmless_space = SHOP.replace("30 days", "30\u{a0}days");
    check_error(&harmless_space.replace("combine:", "combin:"), 20, &["did you mean combine?"]);
}

#[test]
fn byte_order_mark_and_crlf_change_nothing() {
    let yaml = SHOP
        .trim_start()
        .replace("    tags:", "    description: |\n      two\n      lines\n    tags:");
    let from_windows = format!("\u{feff}{}", yaml.replace('\n', "\r\n"));
    assert_eq!(parse_yaml("a.yaml", &from_windows).unwrap(), parse_yaml("a.yaml", &yaml).unwrap());
}

#[test]
fn nested_aliases_are_refused() {
    let mut yaml = String::from("project: p\nviews:\n  - &a0 [x, x, x, x, x, x, x, x, x, x]\n");
    for level in 1..12 {
        let items = vec![format!("*a{}", level - 1); 10].join(", ");
        yaml += &format!("  - &a{level} [{items}]\n");
    }
    assert!(parse_yaml("bomb.yaml", &yaml).is_err());
}

#[test]
fn errors_name_the_column_and_suggest_a_correction() {
    let check = |yaml: String, position: (u64, u64), words: &str| {
        let error = parse_yaml("shop.yaml", &yaml).unwrap_err();
        assert_eq!((error.line, error.column), position, "{error}");
        assert!(error.message.contains(words), "{words:?} is not in {error}");
    };
    check(
        SHOP.replace("ttl: 30d", "tlt: 30d"),
        (15, 5),
        "there is no field tlt here; did you mean ttl?",
    );
    check(
        SHOP.replace("name: orders, type: int32", "name: orders, type: integer"),
        (19, 31),
        "did you mean int64?",
    );
    check(
        SHOP.replace("copies: every_node", "copies: everynode"),
        (11, 13),
        "did you mean every_node?",
    );
    check(
        SHOP.replace("name: orders, type: int32", "name: orders"),
        (19, 9),
        "field type is missing",
    );
    check(
        SHOP.replace("name: views,", "name: orders,"),
        (20, 9),
        "feature orders is defined twice",
    );
    check(
        SHOP.replace("tags: [core]", "tags: [core]\n    tags: [new]"),
        (18, 5),
        "tags is given twice",
    );
}

#[test]
fn planned_objects_are_located_in_their_file() {
    let positions = ObjectPositions::new([("click.avsc", "\"long\""), ("shop.yaml", SHOP)]);
    let position = |object| positions.find(object).map(|found| (found.line, found.column));
    assert_eq!(positions.find("entity customer").unwrap().to_string(), "shop.yaml:4:5");
    assert_eq!(position("entity customer_item"), Some((6, 5)));
    assert_eq!(position("view activity@1"), Some((13, 5)));
    assert_eq!(position("feature activity@1:views"), Some((13, 5)));
    assert_eq!(position("service model_v1"), Some((23, 5)));
    assert_eq!(position("view activity@2"), None);
}
