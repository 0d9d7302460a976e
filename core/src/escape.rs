//! Keeps another caller's text, such as an owner, a payload or a name, from acting on the terminal or the CI system that shows a
//! message. Escaping a text twice does not change it further.

use std::borrow::Cow;

/// Whether the character is a control, a line separator or a change of direction.
pub fn is_special(c: char) -> bool {
    c.is_control() || is_direction_mark(c) || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Whether the character only acts as an invisible letter of one direction. Ordinary Arabic and Hebrew text has these.
fn is_direction_mark(c: char) -> bool {
    matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}')
}

/// Escapes only the [special](is_special) characters other than direction marks, for a value that a script reads from a line.
pub fn field(text: &str) -> Cow<'_, str> {
    escaped(text, |_, c| is_special(c) && !is_direction_mark(c))
}

/// Escapes the [special](is_special) characters and the commands of CI systems, for a part of a message or a table's cell.
pub fn printable(text: &str) -> Cow<'_, str> {
    escaped(text, |at, c| is_special(c) || forms_command(text, at))
}

/// Like [`printable`], but keeps line breaks and tabs, for a whole message.
pub fn message(text: &str) -> Cow<'_, str> {
    escaped(text, |at, c| is_special(c) && !matches!(c, '\n' | '\t') || forms_command(text, at))
}

/// Whether the character at `at` is the bracket of `##WORD[`, which GitHub, Azure Pipelines and TeamCity obey anywhere in a line, or
/// the start of GitHub's `::COMMAND::`, which only white space may precede. A runner's search can skip invisible characters.
fn forms_command(text: &str, at: usize) -> bool {
    let (before, rest) = text.split_at(at);
    let mut before = before.chars().rev();
    if rest.starts_with('[') {
        return before.filter(char::is_ascii).skip_while(char::is_ascii_alphabetic).take(2).eq(['#'; 2]);
    }
    rest.starts_with(':')
        && before
            .find(|&c| c == '\n' || c.is_ascii_graphic() || c.is_alphanumeric())
            .is_none_or(|c| c == '\n')
        && rest.chars().take_while(|&c| c != '\n').filter(|&c| c == ':').count() >= 4
}

fn escaped(text: &str, is_escaped: impl Fn(usize, char) -> bool) -> Cow<'_, str> {
    if !text.char_indices().any(|(at, c)| is_escaped(at, c)) {
        return text.into();
    }
    let escape = |(at, c): (usize, char)| match c {
        _ if !is_escaped(at, c) => c.to_string(),
        '[' | ':' => format!("\\{c}"),
        _ => c.escape_default().to_string(),
    };
    text.char_indices().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controls_and_commands_are_escaped_once() {
        for (text, shown) in [
            ("\u{1b}[31mred\n", r"\u{1b}[31mred\n"),
            ("a\u{202e}b\u{200f}\u{2028}", r"a\u{202e}b\u{200f}\u{2028}"),
            ("a ##vso[x] ###[y] ##teamcity[z]", r"a ##vso\[x] ###\[y] ##teamcity\[z]"),
            ("#\u{200b}#[x]", "#\u{200b}#\\[x]"),
            ("\u{a0} ::error::x", "\u{a0} \\::error::x"),
        ] {
            assert_eq!([printable(text), printable(shown)], [shown; 2]);
        }
        assert_eq!(message("a\n\t::error::x\r"), "a\n\t\\::error::x\\r");
        assert_eq!(field("::a::##[b]\t"), r"::a::##[b]\t");
        assert_eq!(field("a\u{200f}b\u{202e}"), "a\u{200f}b\\u{202e}");
    }

    #[test]
    fn similar_text_stays() {
        for text in
            ["plain é", "## Title [draft]", "#[test] C# a[0]", "::1", "[::1]:80", "a::b::c", "👩\u{200d}💻"]
        {
            assert_eq!(printable(text), text);
        }
    }
}
