//! Makes foreign text harmless in a log or on a terminal. All escapes are those of JSON, so escaped
//! JSON keeps its meaning.

/// Whether a character can end a line, control a terminal, or reorder the text around it.
pub(super) fn is_control(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes all control characters.
pub fn line(text: &str) -> String {
    escape(text, is_control)
}

/// Escapes the control characters except line feeds and tabs.
pub fn lines(text: &str) -> String {
    escape(text, |c| is_control(c) && !matches!(c, '\n' | '\t'))
}

/// The text as a JSON string without control characters.
pub(super) fn quoted(text: &str) -> String {
    format!(
        "\"{}\"",
        escape(text, |c| is_control(c) || matches!(c, '"' | '\\'))
    )
}

fn escape(text: &str, is_escaped: fn(char) -> bool) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            _ if !is_escaped(c) => escaped.push(c),
            '"' | '\\' | '\n' | '\r' | '\t' => escaped.extend(c.escape_default()),
            _ => escaped += &format!("\\u{:04x}", u32::from(c)),
        }
    }
    escaped
}
