//! The part before the `@`: UsernameCaseMapped (RFC 8265 §3.3) with the exclusions
//! of RFC 7622 §3.3.1.
//!
//! Two rules are more tolerant than PRECIS. Text is mapped before it is checked, as RFC 7622 §4
//! encourages. Invisible characters are removed, because most SASL clients remove them too
//! (RFC 4013) and people see no difference.

use std::borrow::Cow;

use icu_properties::CodePointMapData;
use icu_properties::props::{BidiClass, GeneralCategory, Script};

use crate::error::{Error, JidPart};
use crate::unicode::{self, NFC, NFKC};

/// Prepares a localpart of any server. It can have symbols, as in RFC 6122, and both
/// directions of writing.
pub(crate) fn prepare_foreign(text: &str) -> Result<Cow<'_, str>, Error> {
    if is_prepared_ascii(text) {
        return Ok(text.into());
    }
    let prepared = map(text);
    let is_allowed = |c: char| match c {
        c if c.is_ascii() => is_allowed_ascii(c as u8),
        // This character is a sign of damaged text.
        char::REPLACEMENT_CHARACTER => false,
        c => unicode::is_printable(c),
    };
    let refused = prepared.chars().find(|c| !is_allowed(*c));
    refused.map_or(Ok(prepared), |c| Err(Error::Character(JidPart::Local, c)))
}

fn is_prepared_ascii(text: &str) -> bool {
    text.bytes()
        .all(|byte| is_allowed_ascii(byte) && !byte.is_ascii_uppercase())
}

/// Prepares a localpart of this server. The caller checks its length.
pub(crate) fn prepare(text: &str) -> Result<Cow<'_, str>, Error> {
    let refuse = |c| Error::Character(JidPart::Local, c);
    if is_prepared_ascii(text) {
        return Ok(text.into());
    }
    let prepared = map(text);
    let context = Context(&prepared);
    if let Some((_, c)) = prepared
        .char_indices()
        .find(|(at, c)| !context.allows(*at, *c))
    {
        return Err(refuse(c));
    }
    // Compatibility characters, such as ligatures (RFC 8264 §9.17).
    if !NFKC.is_normalized(&prepared) {
        let is_other = |c: &char| !NFKC.is_normalized(c.encode_utf8(&mut [0; 4]));
        return Err(refuse(prepared.chars().find(is_other).unwrap_or_default()));
    }
    if !satisfies_bidi_rule(&prepared) {
        return Err(Error::Direction);
    }
    Ok(prepared)
}

/// Removes invisible characters, and maps width, case and composition (RFC 8265 §3.3.1, §3.3.2).
fn map(text: &str) -> Cow<'_, str> {
    if text.is_ascii() {
        return text.to_ascii_lowercase().into();
    }
    let is_unchanged =
        |c: char| !is_wide(c) && !unicode::is_ignorable(c) && c.to_lowercase().eq([c]);
    if text.chars().all(is_unchanged) && NFC.is_normalized(text) {
        return text.into();
    }
    let mut narrow = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            c if is_wide(c) => narrow.push_str(&NFKC.normalize(c.encode_utf8(&mut [0; 4]))),
            c if unicode::is_ignorable(c) => {}
            c => narrow.push(c),
        }
    }
    // Not `str::to_lowercase`: PRECIS has no special rule for a sigma at the end of a word
    // (RFC 7622 §3.5, example 9).
    let lower: String = NFC
        .normalize(&narrow)
        .chars()
        .flat_map(char::to_lowercase)
        .collect();
    NFC.normalize(&lower).into_owned().into()
}

/// Fullwidth and halfwidth characters, which are other forms of ordinary ones.
fn is_wide(c: char) -> bool {
    matches!(c, '\u{FF00}'..='\u{FFEF}')
}

/// The ASCII characters of IdentifierClass (RFC 8264 §9.11), without those that separate the
/// parts of an address.
const fn is_allowed_ascii(byte: u8) -> bool {
    byte.is_ascii_graphic()
        && !matches!(byte, b'"' | b'&' | b'\'' | b'/' | b':' | b'<' | b'>' | b'@')
}

/// A localpart whose characters are checked, some of them together with their neighbours.
struct Context<'a>(&'a str);

impl Context<'_> {
    /// IdentifierClass (RFC 8264 §8).
    fn allows(&self, at: usize, c: char) -> bool {
        match c {
            c if c.is_ascii() => is_allowed_ascii(c as u8),
            // RFC 5892 §2.6.
            '\u{00DF}' | '\u{03C2}' | '\u{06FD}' | '\u{06FE}' | '\u{0F0B}' | '\u{3007}' => true,
            '\u{0640}'
            | '\u{07FA}'
            | '\u{302E}'
            | '\u{302F}'
            | '\u{3031}'..='\u{3035}'
            | '\u{303B}' => false,
            // The characters that need a context (RFC 5892, Appendix A.3 to A.9).
            '\u{00B7}' => self.0[..at].ends_with('l') && self.after(at, c) == Some('l'),
            '\u{0375}' => self
                .after(at, c)
                .is_some_and(|next| script(next) == Script::Greek),
            '\u{05F3}' | '\u{05F4}' => self.0[..at]
                .chars()
                .next_back()
                .is_some_and(|previous| script(previous) == Script::Hebrew),
            '\u{30FB}' => self
                .0
                .chars()
                .any(|c| matches!(script(c), Script::Hiragana | Script::Katakana | Script::Han)),
            '\u{0660}'..='\u{0669}' => !self.0.contains(|c| matches!(c, '\u{06F0}'..='\u{06F9}')),
            '\u{06F0}'..='\u{06F9}' => !self.0.contains(|c| matches!(c, '\u{0660}'..='\u{0669}')),
            c => is_letter_or_digit(c),
        }
    }

    fn after(&self, at: usize, c: char) -> Option<char> {
        self.0[at + c.len_utf8()..].chars().next()
    }
}

fn script(c: char) -> Script {
    CodePointMapData::<Script>::new().get(c)
}

/// LetterDigits (RFC 8264 §9.1), but no single parts of Korean syllables (§9.9).
fn is_letter_or_digit(c: char) -> bool {
    use GeneralCategory as Category;
    let is_one = matches!(
        unicode::category(c),
        Category::LowercaseLetter
            | Category::UppercaseLetter
            | Category::OtherLetter
            | Category::DecimalNumber
            | Category::ModifierLetter
            | Category::NonspacingMark
            | Category::SpacingMark
    );
    let is_jamo =
        matches!(c, '\u{1100}'..='\u{11FF}' | '\u{A960}'..='\u{A97F}' | '\u{D7B0}'..='\u{D7FF}');
    is_one && !is_jamo && !unicode::is_ignorable(c)
}

/// Checks the Bidi Rule (RFC 5893 §2). Text without right-to-left characters always passes.
fn satisfies_bidi_rule(text: &str) -> bool {
    use BidiClass as Class;
    let classes = || text.chars().map(unicode::direction);
    let is_rtl = |class| {
        matches!(
            class,
            Class::RightToLeft | Class::ArabicLetter | Class::ArabicNumber
        )
    };
    if !classes().any(is_rtl) {
        return true;
    }
    let has = |wanted| classes().any(|class| class == wanted);
    let starts = matches!(
        classes().next(),
        Some(Class::RightToLeft | Class::ArabicLetter)
    );
    let ends = classes().rfind(|class| *class != Class::NonspacingMark);
    starts
        && !has(Class::LeftToRight)
        && !(has(Class::EuropeanNumber) && has(Class::ArabicNumber))
        && ends.is_some_and(|class| is_rtl(class) || class == Class::EuropeanNumber)
}
