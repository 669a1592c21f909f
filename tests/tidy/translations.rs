//! Each catalogue in `node/web/locales` translates all texts of the pages for users, and no others.

use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::mechanisms::server_sources;
use crate::{assert_none, enclosed, root};

/// The code of the pages, by the beginning of its path within `node/pages/src`.
const PAGES: [&str; 8] = [
    "account/",
    "chat",
    "home_page.rs",
    "invite.rs",
    "language.rs",
    "page.rs",
    "password.rs",
    "sso.rs",
];
/// Other files all of whose errors can reach a page.
const ERROR_FILES: [&str; 4] = [
    "proto/src/model/accounts/mod.rs",
    "proto/src/operations/accounts/mod.rs",
    "proto/src/operations/accounts/quota.rs",
    "actors/src/services/registration.rs",
];
/// The file whose macro `conditions!` has the usual text of each stanza error.
const CONDITIONS_FILE: &str = "proto/xml/src/stanza/error.rs";
/// A template that shows one of these texts stays in English: the names of apps, a command, and a
/// note for developers.
const UNTRANSLATED: [&str; 3] = [
    "Conversations",
    "muster user reset-link",
    "This build has no chat",
];
/// The attributes whose values a user reads or hears.
const SHOWN_ATTRIBUTES: [&str; 4] = ["alt", "aria-label", "placeholder", "title"];

/// An English text, with the `msgctxt` of its entry: `error`, `chat`, `form`, or an empty one for
/// the text of a page.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Text {
    context: String,
    english: String,
}

impl Text {
    /// The placeholders of an error lose their names, because the code and the catalogue need
    /// not agree on them.
    fn new(context: &str, english: &str) -> Self {
        let english = if context == "error" {
            fixed_parts(english).join("{}")
        } else {
            english.to_owned()
        };
        Self {
            context: context.to_owned(),
            english,
        }
    }
}

/// A string literal.
struct Literal<'a> {
    /// The code before it, without the last white space.
    before: &'a str,
    value: String,
    /// The position of the `html!` template that shows the literal to the user.
    template: Option<usize>,
}

fn fixed_parts(text: &str) -> Vec<&str> {
    text.split(['{', '}']).step_by(2).collect()
}

fn placeholders(text: &str) -> BTreeSet<&str> {
    enclosed(text, &['{', '}']).collect()
}

/// Joins the lines that end with a backslash, as the compiler does within a string.
fn joined_lines(code: &str) -> String {
    code.split("\\\n").map(str::trim_start).collect()
}

/// Whether the value of an attribute that no user reads follows this code of a template.
fn is_before_hidden_value(code: &str) -> bool {
    code.strip_suffix('=')
        .and_then(|rest| rest.rsplit(char::is_whitespace).next())
        .is_some_and(|name| !name.is_empty() && !SHOWN_ATTRIBUTES.contains(&name))
}

/// Whether a template shows the literals in the bracket that follows this code. It does not show
/// the arguments of a function, such as the name of an action.
fn shows_content(code: &str, bracket: char) -> bool {
    let is_call = bracket != '{' && code.ends_with(|it: char| it.is_alphanumeric() || it == '_');
    !is_call && !is_before_hidden_value(code)
}

/// The string literals of Rust code whose lines are joined.
fn literals(code: &str) -> Vec<Literal<'_>> {
    let mut found = Vec::new();
    // For each open bracket, the template that shows its literals.
    let mut brackets: Vec<Option<usize>> = Vec::new();
    let mut chars = code.char_indices();
    while let Some((at, char)) = chars.next() {
        let before = code[..at].trim_end();
        let template = brackets.last().copied().flatten();
        if code[at..].starts_with("//") {
            chars.find(|(_, char)| *char == '\n');
        } else if char == '\'' && code[at..].chars().nth(2) == Some('\'') {
            // A character literal can be a bracket or a quotation mark.
            chars.nth(1);
        } else if "{([".contains(char) && before.ends_with("html!") {
            brackets.push(Some(at));
        } else if "{([".contains(char) {
            brackets.push(template.filter(|_| shows_content(&code[..at], char)));
        } else if "})]".contains(char) {
            brackets.pop();
        } else if char == '"' {
            let mut value = String::new();
            while let Some((_, char)) = chars.next().filter(|(_, char)| *char != '"') {
                let escaped = if char == '\\' {
                    chars.next().map(|(_, char)| char)
                } else {
                    None
                };
                value.push(if escaped == Some('n') {
                    '\n'
                } else {
                    escaped.unwrap_or(char)
                });
            }
            found.push(Literal {
                before,
                value,
                template: template.filter(|_| !is_before_hidden_value(before)),
            });
        }
    }
    found
}

/// The sentences of a literal that has the form of an error for users.
fn error_sentences(value: &str) -> Vec<Text> {
    let is_error =
        value.starts_with(|it: char| it.is_uppercase() || it == '{') && value.ends_with('.');
    let sentences = value
        .split_inclusive(". ")
        .filter(|_| is_error && value.contains(' '));
    sentences
        .map(|sentence| Text::new("error", sentence.trim_end()))
        .collect()
}

/// Whether a literal shows words outside its placeholders: in a template, or between its own tags.
fn shows_words(
    Literal {
        value, template, ..
    }: &Literal<'_>,
) -> bool {
    let has_words = |text| fixed_parts(text).concat().contains(char::is_alphabetic);
    if template.is_some() {
        return has_words(value);
    }
    value.contains("</") && value.split(['<', '>']).step_by(2).any(has_words)
}

/// The texts in the Rust code. `faults` gets the HTML whose words bypass the catalogues.
fn texts_of_server(sources: &[(String, String)], faults: &mut Vec<String>) -> BTreeSet<Text> {
    let mut texts = BTreeSet::new();
    for (name, code) in sources {
        let is_page = name
            .strip_prefix("node/pages/src/")
            .is_some_and(|it| PAGES.iter().any(|page| it.starts_with(page)));
        if !is_page && !ERROR_FILES.contains(&name.as_str()) {
            continue;
        }
        let literals = literals(code);
        let in_english: BTreeSet<_> = literals
            .iter()
            .filter(|it| UNTRANSLATED.iter().any(|text| it.value.contains(text)))
            .filter_map(|it| it.template)
            .collect();
        for literal in &literals {
            let Literal {
                before,
                value,
                template,
            } = literal;
            if is_page && (before.ends_with(".text(") || before.ends_with(".format(")) {
                texts.insert(Text::new("", value));
            } else if !shows_words(literal) {
                texts.extend(error_sentences(value));
            } else if template.is_none_or(|it| !in_english.contains(&it)) {
                faults.push(format!(
                    "{name}: {value:?}: get its words from `Language::text`"
                ));
            }
        }
    }
    texts
}

/// The texts that the chat shows if an error has no text of its own.
fn texts_of_conditions(sources: &[(String, String)]) -> Vec<Text> {
    let (_, code) = sources.iter().find(|it| it.0 == CONDITIONS_FILE).unwrap();
    let (_, rest) = code.split_once("conditions! {").unwrap();
    let (table, _) = rest.split_once('}').unwrap();

    // Each row has the name of a condition, and then its text.
    let texts = literals(table).into_iter().skip(1).step_by(2);
    let sentences = texts.flat_map(|text| {
        let sentences = error_sentences(&text.value);
        assert!(!sentences.is_empty(), "{:?} is no sentence", text.value);
        sentences
    });
    sentences.collect()
}

/// The texts in the scripts and the HTML of the chat.
fn texts_of_chat() -> BTreeSet<Text> {
    let mut texts = BTreeSet::new();
    for path in files("node/web/chat") {
        let code = std::fs::read_to_string(path).unwrap();
        for (before, after) in [("text(\"", '"'), (" data-text>", '<')] {
            texts.extend(
                code.split(before)
                    .skip(1)
                    .map(|rest| Text::new("chat", rest.split(after).next().unwrap())),
            );
        }
    }
    texts
}

fn files(directory: &str) -> Vec<PathBuf> {
    std::fs::read_dir(root().join(directory))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect()
}

/// The faults of single entries of a catalogue, and the texts that it has.
fn read_catalogue(file: &str, faults: &mut Vec<String>) -> BTreeSet<Text> {
    let mut texts = BTreeSet::new();
    for message in polib::po_file::parse_from_reader(file.as_bytes())
        .unwrap()
        .messages()
    {
        let english = message.msgid();
        let translation = message.msgstr().unwrap();
        if translation.is_empty() || message.is_fuzzy() {
            faults.push(format!("{english:?} has no final translation"));
        } else if placeholders(english) != placeholders(translation) {
            faults.push(format!(
                "{english:?} and its translation have different placeholders"
            ));
        }
        // Each language lacks other texts in the catalogues of Converse.js.
        if message.msgctxt() != Some("converse") {
            texts.insert(Text::new(message.msgctxt().unwrap_or_default(), english));
        }
    }
    texts
}

#[test]
fn each_catalogue_has_exactly_the_texts_of_the_pages() {
    let sources = Vec::from_iter(
        server_sources()
            .into_iter()
            .map(|(name, code)| (name, joined_lines(&code))),
    );
    let mut faults = Vec::new();
    let mut needed = texts_of_server(&sources, &mut faults);
    needed.extend(texts_of_conditions(&sources));
    needed.extend(texts_of_chat());
    let list = std::fs::read_to_string(root().join("node/pages/src/language.rs")).unwrap();

    let mut catalogues = Vec::new();
    for path in files("node/web/locales") {
        let name = path.file_name().unwrap().display().to_string();
        if !list.contains(&format!("locales/{name}")) {
            faults.push(format!(
                "{name} is not in the list in node/pages/src/language.rs"
            ));
        }
        let mut of_entries = Vec::new();
        let texts = read_catalogue(&std::fs::read_to_string(path).unwrap(), &mut of_entries);
        faults.extend(of_entries.iter().map(|fault| format!("{name}: {fault}")));
        catalogues.push((name, texts));
    }

    // An error of any other file, or a text of a form, is needed in all catalogues if one has it,
    // and as long as the code has it.
    let in_lower_case = Vec::from_iter(sources.iter().map(|(_, code)| code.to_lowercase()));
    let is_error_of_server = |text: &&Text| {
        let english = text.english.trim_end_matches('.').to_lowercase();
        ["error", "form"].contains(&text.context.as_str())
            && in_lower_case
                .iter()
                .any(|code| fixed_parts(&english).iter().all(|part| code.contains(part)))
    };
    let all: BTreeSet<_> = catalogues.iter().flat_map(|(_, texts)| texts).collect();
    needed.extend(all.into_iter().filter(is_error_of_server).cloned());

    for (name, texts) in &catalogues {
        faults.extend(
            needed
                .difference(texts)
                .map(|text| format!("{name} lacks {text:?}")),
        );
        faults.extend(
            texts
                .difference(&needed)
                .map(|text| format!("{name}: the code no longer has {text:?}")),
        );
    }
    assert_none(faults);
}

#[test]
fn the_check_finds_each_kind_of_fault() {
    let code = r#"// "No text."
        (language.text("Log in"), refuse("It is {0} o'clock. Go."), "<p class=\"a\">{text}</p>\n", "<p>Words</p>")"#;
    let mut faults = Vec::new();
    let texts = texts_of_server(
        &[("node/pages/src/page.rs".into(), code.into())],
        &mut faults,
    );
    let expected = [
        Text::new("", "Log in"),
        Text::new("error", "It is {hour} o'clock."),
        Text::new("error", "Go."),
    ];
    assert_eq!((texts, faults.len()), (expected.into(), 1));

    let entries = [
        ("", "Language: de"),
        ("Good {a}", "{a} gut"),
        ("Empty", ""),
        ("Renamed {a}", "Umbenannt {b}"),
    ];
    let file = entries
        .map(|(english, text)| format!("msgid \"{english}\"\nmsgstr \"{text}\"\n\n"))
        .concat();
    let mut faults = Vec::new();
    assert_eq!(
        (read_catalogue(&file, &mut faults).len(), faults.len()),
        (3, 2)
    );
}

#[test]
fn the_check_finds_the_words_of_a_template() {
    let faults_in = |content: &str| {
        let code = format!("text.find('{{'); html! {{ {content} }}; \"after the template\"");
        let mut faults = Vec::new();
        texts_of_server(&[("node/pages/src/page.rs".into(), code)], &mut faults);
        faults.len()
    };

    for content in [
        r#"p { "Words" }"#,
        r#"p class="a" { (name) " says" }"#,
        r#"p { ("Words") }"#,
        r#"p { (format!("Hello {name}")) }"#,
        r#"@if is_new() { "Words" }"#,
        r#"@match it { None => "Words" }"#,
        r#"input placeholder="Words";"#,
        r#"a aria-label={ "Revoke " (name) } {}"#,
        r#"(form("export", &html! { button { "Words" } }))"#,
        r#"(html! { b { "Conversations" } "Android" }) "Words""#,
    ] {
        assert_eq!(faults_in(content), 1, "{content}");
    }
    for content in [
        r#"p class="lead" { (name) " @ " (format!("{domain}")) }"#,
        r#"a href={ "/chat?as=" (name) } { (language.text("Chat")) }"#,
        r#"p { (language.format("Chat as {name}", &[("name", &name)])) }"#,
        r#"(form("export", &fields))"#,
    ] {
        assert_eq!(faults_in(content), 0, "{content}");
    }
}
