//! "Did you mean": suggests existing names that are similar to an unknown one.

/// Creates the hint to add to an error about the unknown name `given`. `names` are the existing
/// names, and `kind` says what they name, in the plural. The hint suggests the most similar names;
/// if none is similar, it lists a few of them; if there are none, it says so.
pub fn suggest_names<'a>(given: &str, names: impl Iterator<Item = &'a str>, kind: &str) -> String {
    let is_prefix =
        |name: &str| given.len() > 2 && (name.starts_with(given) || given.starts_with(name));
    let count_edits = |name: &str| {
        if is_prefix(name) { 1 } else { edit_distance(given, name) }
    };
    let mut all: Vec<(usize, &str)> = names.map(|name| (count_edits(name), name)).collect();
    all.sort_unstable();
    all.dedup();
    if all.is_empty() {
        return format!("there are no {kind}");
    }
    let limit = (given.len() / 3).max(2);
    let similar: Vec<&str> = all
        .iter()
        .take_while(|(edits, _)| *edits <= limit)
        .map(|(_, name)| *name)
        .take(3)
        .collect();
    if similar.is_empty() {
        let examples: Vec<&str> = all.iter().map(|(_, name)| *name).take(5).collect();
        let more = if all.len() > examples.len() { ", …" } else { "" };
        return format!("{kind} are {}{more}", examples.join(", "));
    }
    format!("did you mean {}?", similar.join(" or "))
}

/// The existing name that is most similar to `given`, if any is similar enough.
pub fn find_similar_name<'a>(given: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let limit = (given.len() / 3).max(1);
    names
        .map(|name| (edit_distance(given, name), name))
        .filter(|(edits, _)| *edits <= limit)
        .min()
        .map(|(_, name)| name)
}

fn edit_distance(left: &str, right: &str) -> usize {
    // The distance between two long texts is of no use, and takes quadratic time.
    if left.len() > 200 || right.len() > 200 {
        return usize::MAX;
    }
    strsim::levenshtein(left, right)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_name_is_answered_with_similar_names() {
        let names = ["customer", "article", "item"];
        assert_eq!(
            suggest_names("custmer", names.into_iter(), "entities"),
            "did you mean customer?"
        );
        assert_eq!(
            suggest_names("zzzzzz", names.into_iter(), "entities"),
            "entities are item, article, customer"
        );
        let longer = ["customer_id", "item"].into_iter();
        assert_eq!(suggest_names("customer", longer, "keys"), "did you mean customer_id?");
        assert_eq!(suggest_names("x", [].into_iter(), "views"), "there are no views");
    }
}
