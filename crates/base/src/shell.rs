//! Quoting for the commands that messages suggest.

/// `text` as one word of a POSIX shell: others choose it, and an operator may paste the command.
pub fn shell_word(text: &str) -> String {
    match text
        .chars()
        .all(|it| it.is_ascii_alphanumeric() || ":/._-".contains(it))
    {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', "'\\''")),
    }
}
