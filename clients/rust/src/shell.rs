//! Quotes the user's text in the commands that messages suggest, so that they can be copied.

/// Returns `text` as one word of a POSIX shell.
pub fn quote_for_shell(text: &str) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "_-=,.:/@".contains(letter);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_words_that_a_shell_would_change_are_quoted() {
        let words = ["s3://backups/1", "", "Created At", "men's", "$HOME"].map(quote_for_shell);
        assert_eq!(words, ["s3://backups/1", "''", "'Created At'", r"'men'\''s'", "'$HOME'"]);
    }
}
