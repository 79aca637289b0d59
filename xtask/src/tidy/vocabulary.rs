//! The vocabulary rule: no name, path or text uses a term for which `docs/reference/glossary.md` has
//! a standard one.
//!
//! Names are split into words, so `floor` also finds `view_floor` and `ViewFloor`. A word that is
//! ordinary English as well is refused only in names, or only in the phrases that give it the
//! meaning of a term. A phrase is not found if a line break divides it.

use std::collections::BTreeMap;

use crate::finding::Finding;
use crate::tree::RepositoryTree;

/// Words and phrases that are refused everywhere, separated by commas, and the term to use instead.
/// A bare `stream` or `group` is missing, because only a reader can tell which kind is meant.
#[rustfmt::skip]
const TERMS: &[(&str, &str)] = &[
    // The cluster.
    ("door, doors", "gateway or endpoint"),
    ("edge node, edge nodes, edge role, edge server", "gateway"),
    ("desk, desks", "handler"),
    ("backup replica, backup replicas, primary and backup, primary and backups", "secondary"),
    ("observer, observers", "read replica"),
    ("lineage, lineages, new life, next life, earlier life, previous life", "epoch or incarnation"),
    ("holders, view placement, placement of a view, placement of views", "residency or replicas"),
    ("is gone, are gone, node goes, region goes", "stops or is removed"),
    ("leave the cluster, leaves the cluster, left the cluster", "is drained or removed"),
    ("comes back, nodes come back, regions come back", "rejoins"),
    ("hearsay", "gossip"),
    ("papers", "credentials"),
    ("auditor, replica audit, shard audit, audit of replicas", "consistency check"),
    ("trail, trails", "audit log"),
    ("mend, mends, mended, mending", "repair"),
    ("patrol, patrols, patrolled, patrolling", "scrubber"),
    ("rot, rots, rotted, rotten", "corruption"),
    // Data.
    ("region slot, region slots, regional slot, regional slots", "regional value"),
    ("floor, floors", "expiry watermark"),
    ("collected mark, collected marks", "tombstone watermark"),
    ("remembered request, remembered requests", "deduplication window"),
    // The log and replication.
    ("sync group, sync groups", "write group"),
    ("pending entry, pending entries, whole position", "uncommitted, committed or durable"),
    ("wires, region wire", "transport, region link or outbox"),
    ("held link, held links, link is held, links are held", "blocked"),
    ("closed hlc", "closed timestamp"),
    ("regain, regains, regained, regaining, fetching after", "catch-up"),
    ("answer age, age of an answer, age of the answer, reach of an answer", "staleness"),
    ("whole again, shard is whole, region is whole, cluster is whole", "fully replicated"),
    // Requests.
    ("gather, gathers, gathered, gathering", "assemble"),
    ("elsewhere", "remote or failover"),
    ("detour, detours", "retry, hedge or failover"),
    ("admission gate, free place, free places", "admission control or concurrency limit"),
    ("has room, no room, room for", "space or capacity"),
    // Tests.
    ("simulated world", "simulation"),
    ("fault play, fault plays", "scenario"),
    ("plant, plants, planted, planting", "inject"),
    ("judge, judges, judged, judging", "check or checker"),
];

/// Ordinary words that are refused only as a part of a name, such as `has_room` or `LinkHeld`.
const TERMS_IN_NAMES: &[(&str, &str)] = &[
    ("gate, gates", "admission control or concurrency limit"),
    ("gone", "stopped or removed"),
    ("held", "blocked"),
    ("holder", "region, node or replica"),
    ("is whole", "fully replicated"),
    ("life, lives", "epoch or incarnation"),
    ("play, plays", "scenario"),
    ("remembered", "deduplication window"),
    ("room", "space or capacity"),
    ("world, worlds", "simulation"),
];

/// Names that contain a refused word and cannot change.
const ALLOWED_NAMES: &[&str] = &[
    // Functions of the standard library.
    "div_floor",
    "floor_char_boundary",
    // An error reason of the API, and a field of a message between nodes.
    "NOT_HELD_HERE",
    "NotHeldHere",
    "held_for",
    // A column of the sample data.
    "data_channel_is_world",
];

/// Methods of other libraries. They are allowed after a dot.
const ALLOWED_METHODS: &[&str] = &["floor", "gather"];

/// The only file that lists the refused terms.
const THIS_FILE: &str = "xtask/src/tidy/vocabulary.rs";

const TEXT_ENDINGS: &[&str] =
    &[".go", ".md", ".proto", ".py", ".pyi", ".rs", ".sh", ".toml", ".yaml", ".yml"];

pub fn check(tree: &RepositoryTree, findings: &mut Vec<Finding>) {
    let terms = TermIndex::new(TERMS);
    let terms_in_names = TermIndex::new(TERMS_IN_NAMES);
    for (path, text) in tree.texts() {
        if path == THIS_FILE || !TEXT_ENDINGS.iter().any(|ending| path.ends_with(ending)) {
            continue;
        }
        for message in check_line(path, &terms, &terms_in_names) {
            findings.push(Finding::for_file(path, message));
        }
        for (line, number) in text.lines().zip(1..) {
            for message in check_line(line, &terms, &terms_in_names) {
                findings.push(Finding::for_line(path, number, message));
            }
        }
    }
}

/// Returns a message for each refused term in a line.
fn check_line(line: &str, terms: &TermIndex, terms_in_names: &TermIndex) -> Vec<String> {
    let mut messages = Vec::new();
    // The words since the last punctuation, which no phrase crosses.
    let mut clause = Vec::new();
    let mut is_after_dot = false;
    for piece in line.split_inclusive(is_separator) {
        let name = piece.trim_end_matches(is_separator);
        let separator = &piece[name.len()..];
        let is_method = is_after_dot && ALLOWED_METHODS.contains(&name);
        if !is_method && !ALLOWED_NAMES.contains(&name) {
            let words = split_words(name);
            if words.len() > 1 {
                terms_in_names.find(&words, &mut messages);
            }
            clause.extend(words);
        }
        if !matches!(separator, " " | "-" | "") {
            terms.find(&clause, &mut messages);
            clause.clear();
        }
        is_after_dot = separator == ".";
    }
    terms.find(&clause, &mut messages);
    messages
}

fn is_separator(character: char) -> bool {
    !character.is_alphanumeric() && character != '_'
}

/// Splits a name in snake case or camel case into words in lower case. Digits are left out.
fn split_words(name: &str) -> Vec<String> {
    let mut words = Vec::new();
    for part in name.split(|character: char| !character.is_ascii_alphabetic()) {
        let letters = part.as_bytes();
        let mut start = 0;
        for end in 1..=letters.len() {
            let ends_word = match letters[end - 1..] {
                [last, next, ..] if last.is_ascii_lowercase() => next.is_ascii_uppercase(),
                // An abbreviation ends before the last capital: `HLCFloor`.
                [_, next, after, ..] => next.is_ascii_uppercase() && after.is_ascii_lowercase(),
                _ => end == letters.len(),
            };
            if ends_word {
                words.push(part[start..end].to_ascii_lowercase());
                start = end;
            }
        }
    }
    words
}

/// The refused phrases by their first word, each with the term to use instead.
struct TermIndex(BTreeMap<&'static str, Vec<(&'static str, &'static str)>>);

impl TermIndex {
    fn new(terms: &[(&'static str, &'static str)]) -> Self {
        let mut index: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for &(phrases, standard) in terms {
            for phrase in phrases.split(", ") {
                let first = phrase.split_once(' ').map_or(phrase, |(first, _)| first);
                index.entry(first).or_default().push((phrase, standard));
            }
        }
        Self(index)
    }

    /// Adds a message for each refused phrase in `words`.
    fn find(&self, words: &[String], messages: &mut Vec<String>) {
        for (start, word) in words.iter().enumerate() {
            for (phrase, standard) in self.0.get(word.as_str()).into_iter().flatten() {
                let mut following = words[start..].iter().map(String::as_str);
                if phrase.split(' ').all(|part| following.next() == Some(part)) {
                    messages.push(format!(
                        "`{phrase}`: use the standard term ({standard}); see docs/reference/glossary.md"
                    ));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::expect;

    fn findings_in(path: &str, text: &str) -> Vec<Finding> {
        let mut findings = Vec::new();
        check(&RepositoryTree::for_test(&[(path, text)]), &mut findings);
        findings
    }

    #[test]
    fn names_are_split_in_snake_case_and_camel_case() {
        for name in
            ["max_hlc_floor", "MAX_HLC_FLOOR", "MaxHlcFloor", "maxHLCFloor", "_max2hlc_floor"]
        {
            assert_eq!(split_words(name), ["max", "hlc", "floor"], "{name}");
        }
        assert_eq!(split_words("NotAGateway"), ["not", "a", "gateway"]);
    }

    #[test]
    fn words_are_found_in_texts_names_and_paths() {
        expect(
            findings_in("a.md", "Rows Mended by\nthe scrubber\n"),
            &["a.md:1: `mended`: use the standard term (repair)"],
        );
        expect(
            findings_in("a.rs", "fn sole_holders() {}\nAction::RetryElsewhere\nfloor(view)\n"),
            &["a.rs:1: `holders`", "a.rs:2: `elsewhere`", "a.rs:3: `floor`"],
        );
        expect(findings_in("src/front_door.rs", ""), &["src/front_door.rs: `door`"]);
    }

    #[test]
    fn phrases_are_found_in_texts_and_names_but_not_across_punctuation() {
        for text in ["the closed HLC", "a closed-HLC message", "closed_hlc", "ClosedHlc"] {
            expect(findings_in("a.rs", text), &["a.rs:1: `closed hlc`"]);
        }
        expect(findings_in("a.rs", "closed: Hlc,\nIt is closed"), &[]);
    }

    #[test]
    fn ordinary_words_are_found_only_in_names() {
        expect(
            findings_in("a.rs", "// The lock is held.\nLinkState::IsHeld\n"),
            &["a.rs:2: `held`"],
        );
    }

    #[test]
    fn standard_uses_are_allowed() {
        let text = "a.div_floor(b).floor() NOT_HELD_HERE recommended Gateway\n\
                    Edge cases of the wire format go to the whole group, in place – or to a stream.\n";
        expect(findings_in("a.rs", text), &[]);
        expect(findings_in("a.csv", "floor"), &[]);
    }

    #[test]
    fn every_listed_term_is_found() {
        for (phrases, _) in TERMS.iter().chain(TERMS_IN_NAMES) {
            for phrase in phrases.split(", ") {
                let name = format!("x_{}", phrase.replace(' ', "_"));
                let expected = format!("a.rs:1: `{phrase}`");
                let is_expected = |finding: &Finding| finding.to_string().starts_with(&expected);
                assert!(findings_in("a.rs", &name).iter().any(is_expected), "{name}");
            }
        }
    }
}
