//! Properties of single characters, from the Unicode tables that `idna` uses as well.

use icu_normalizer::{ComposingNormalizer, ComposingNormalizerBorrowed};
use icu_properties::props::{
    BidiClass, DefaultIgnorableCodePoint, GeneralCategory, GeneralCategoryGroup,
};
use icu_properties::props::{ExtendedPictographic, VariationSelector};
use icu_properties::{CodePointMapData, CodePointSetData};

/// Canonical composition: the same letters always have the same bytes.
pub(crate) const NFC: ComposingNormalizerBorrowed<'static> = ComposingNormalizer::new_nfc();
/// Compatibility composition: also maps width variants, ligatures and superscripts to
/// ordinary characters.
pub(crate) const NFKC: ComposingNormalizerBorrowed<'static> = ComposingNormalizer::new_nfkc();

/// Any text in a form that ignores case, compatibility variants and invisible characters
/// (Unicode §3.13, D147).
pub fn fold_text(text: &str) -> String {
    // The marks of annotations are invisible, but Unicode does not list them as ignorable.
    let visible = text
        .chars()
        .filter(|c| c.is_ascii() || !is_ignorable(*c) && !matches!(c, '\u{fff9}'..='\u{fffb}'));
    let decomposition = icu_normalizer::DecomposingNormalizer::new_nfkd();
    let lower = decomposition
        .normalize_iter(visible)
        .flat_map(char::to_lowercase);
    // The upper case merges letters that share a capital, such as ß and ss.
    NFC.normalize_iter(
        lower
            .flat_map(char::to_uppercase)
            .flat_map(char::to_lowercase),
    )
    .collect()
}

pub(crate) fn category(c: char) -> GeneralCategory {
    CodePointMapData::<GeneralCategory>::new().get(c)
}

/// Spaces of any width (RFC 8264 §9.14).
pub(crate) fn is_space(c: char) -> bool {
    category(c) == GeneralCategory::SpaceSeparator
}

pub(crate) fn direction(c: char) -> BidiClass {
    CodePointMapData::<BidiClass>::new().get(c)
}

/// Characters that show nothing of their own: joiners, selectors, marks of direction,
/// soft hyphens, fillers.
pub(crate) fn is_ignorable(c: char) -> bool {
    CodePointSetData::new::<DefaultIgnorableCodePoint>().contains(c)
}

/// Ignorable characters that change how their neighbours look: people type them in names and emoji.
pub(crate) fn shapes_neighbours(c: char) -> bool {
    const ZWNJ: char = '\u{200C}';
    const ZWJ: char = '\u{200D}';
    // The flags of England, Scotland and Wales are spelled with these.
    const TAGS: std::ops::RangeInclusive<char> = '\u{E0020}'..='\u{E007F}';
    matches!(c, ZWNJ | ZWJ)
        || TAGS.contains(&c)
        || CodePointSetData::new::<VariationSelector>().contains(c)
}

/// Letters, marks, numbers, punctuation, symbols and emoji. Code points that Unicode reserves for
/// emoji count already: phones know new ones before servers do.
pub(crate) fn is_visible(c: char) -> bool {
    let visible = GeneralCategoryGroup::Letter
        .union(GeneralCategoryGroup::Mark)
        .union(GeneralCategoryGroup::Number)
        .union(GeneralCategoryGroup::Punctuation)
        .union(GeneralCategoryGroup::Symbol);
    !is_ignorable(c)
        && (visible.contains(category(c))
            || CodePointSetData::new::<ExtendedPictographic>().contains(c))
}

/// Visible characters, private-use characters and visible format characters, such as the
/// Arabic end of a verse.
///
/// Unassigned characters do not count. Their normal form can change, and a stored ban would
/// then count as damaged.
pub(crate) fn is_printable(c: char) -> bool {
    is_visible(c)
        || !is_ignorable(c)
            && matches!(
                category(c),
                GeneralCategory::PrivateUse | GeneralCategory::Format
            )
}
