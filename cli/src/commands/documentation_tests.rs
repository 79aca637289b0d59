//! Parses the `atoll` commands of the README, the tutorial and the how-to pages, so that a page
//! cannot name a command or flag that does not exist.

use super::dispatch::Cli;
use clap::{Parser as _, error::ErrorKind};
use std::{fs, mem, path::Path};

/// The errors of a command that omits arguments, has placeholders, or asks for help.
const ACCEPTED_ERRORS: [ErrorKind; 8] = [
    ErrorKind::MissingRequiredArgument,
    ErrorKind::MissingSubcommand,
    ErrorKind::TooFewValues,
    ErrorKind::InvalidValue,
    ErrorKind::ValueValidation,
    ErrorKind::DisplayHelp,
    ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand,
    ErrorKind::DisplayVersion,
];

/// Returns the lines of a page's shell blocks, and its inline code.
fn extract_code(page: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for (index, part) in page.split("```").enumerate() {
        if index.is_multiple_of(2) {
            lines.extend(part.split('`').skip(1).step_by(2).map(str::to_owned));
        } else if let Some(block) = part.strip_prefix("sh\n") {
            lines.extend(block.replace("\\\n", " ").lines().map(str::to_owned));
        }
    }
    lines
}

/// Splits a line into words as a shell does. Each operator becomes the word `;`.
fn split_words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    for character in line.chars() {
        match (quote, character) {
            (Some(open), _) if open == character => quote = None,
            (None, '"' | '\'') => quote = Some(character),
            (None, '#') if word.is_empty() => break,
            (None, ' ' | '\n') => words.push(mem::take(&mut word)),
            (None, '|' | '&' | ';' | '<' | '>' | '(' | ')') => {
                // The 2 of `2>` is not an argument.
                if character == '>' && word == "2" {
                    word.clear();
                }
                words.extend([mem::take(&mut word), ";".to_owned()]);
            }
            _ => word.push(character),
        }
    }
    words.push(word);
    // `cargo run --bin atoll` has a `--` before the arguments.
    words.retain(|word| !["", "--", "...", "…"].contains(&word.as_str()));
    words
}

#[test]
fn documented_commands_and_flags_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut pages = vec![root.join("README.md"), root.join("docs/tutorial.md")];
    let how_to = fs::read_dir(root.join("docs/how-to")).unwrap();
    pages.extend(how_to.map(|entry| entry.unwrap().path()));
    pages.retain(|page| page.extension().is_some_and(|extension| extension == "md"));

    let is_program = |word: &String| word == "atoll" || word.ends_with("release/atoll");
    let mut count = 0;
    for page in pages {
        for line in extract_code(&fs::read_to_string(&page).unwrap()) {
            for words in split_words(&line).split(|word| word == ";") {
                let Some(start) = words.iter().position(is_program) else {
                    continue;
                };
                // `python -m atoll` is the Python package, whose tests run its command.
                if words[..start].last().is_some_and(|word| word == "-m") {
                    continue;
                }
                // There, `atoll` is the name of a release.
                if ["helm", "kubectl"].contains(&words[0].as_str()) {
                    continue;
                }
                count += 1;
                if let Err(error) = Cli::try_parse_from(&words[start..]) {
                    let is_accepted = ACCEPTED_ERRORS.contains(&error.kind());
                    assert!(is_accepted, "{}: `{line}`: {error}", page.display());
                }
            }
        }
    }
    assert!(count > 100, "found only {count} commands");
}
