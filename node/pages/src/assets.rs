//! The files that the HTTP listeners serve. The binary embeds them, so an edit to a document does
//! not rebuild this library.

use std::sync::OnceLock;

static INSTALLED: OnceLock<Assets> = OnceLock::new();

/// The manual and the files of the web pages.
#[derive(Clone, Copy, Default)]
pub struct Assets {
    /// The pages of the manual.
    pub manual: &'static [Page],
    /// The pictures of the manual, by their path below `docs/`.
    pub pictures: &'static [(&'static str, &'static [u8])],
    /// The files of the dashboard, by name.
    pub dashboard: &'static [(&'static str, &'static [u8])],
    /// The files of the chat, by name. Those that end in `.gz` are compressed.
    pub chat: &'static [(&'static str, &'static [u8])],
}

/// A page of the manual.
pub struct Page {
    /// The part of the sidebar that lists it.
    pub part: Part,
    /// The last part of its address.
    pub name: &'static str,
    /// The title in the table of contents.
    pub title: &'static str,
    /// Its path in the repository. Links between pages name this path.
    pub file: &'static str,
    /// The content of the file. A file that is not Markdown is shown as code.
    pub text: &'static str,
}

/// A part of the manual. The sidebar shows the name of the variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The first steps.
    Start,
    /// Installation for production.
    Deploy,
    /// The daily work of operators.
    Operate,
    /// Guides for those who build apps on Muster.
    Develop,
    /// Settings, interfaces and behaviour in detail.
    Reference,
}

impl Assets {
    /// Makes all nodes of this process serve these files. Only the first call has an effect.
    pub fn install(self) {
        INSTALLED.get_or_init(|| self);
    }

    /// The installed files, or none.
    pub(crate) fn installed() -> Self {
        INSTALLED.get().copied().unwrap_or_default()
    }
}
