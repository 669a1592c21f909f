//! Searches the unparsed children of a stanza. A search costs much less than a tree, and can show
//! that no tree is needed.

use super::Stanza;
use crate::serialized;

impl Stanza {
    /// The bytes after the name of each start tag with this local name, at any depth and up to the
    /// end of the children.
    ///
    /// No such tag is missed, because XML has no escapes in names. Text that looks like such
    /// a tag is included.
    pub fn tags<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a [u8]> {
        serialized::tags(&self.inner, name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stanza::{Facts, MessageType};

    fn message(children: &str) -> Stanza {
        let mut message = Stanza::message(MessageType::Chat);
        message.splice(children.as_bytes(), Facts::OTHER);
        message
    }

    #[test]
    fn each_spelling_of_a_start_tag_is_found() {
        for child in [
            "<x/>",
            "<x></x>",
            "<x\ta='1'/>",
            "<x\r\n/>",
            "<p:x xmlns:p='jabber:client'/>",
        ] {
            let message = message(&format!("<body>x</body>{child}"));
            assert_eq!(message.tags("x").count(), 1, "{child}");
            assert!(message.child("x", crate::ns::CLIENT).is_some(), "{child}");
        }
        assert_eq!(
            message("<xx xmlns='jabber:x:data'>x y</xx><ax/>")
                .tags("x")
                .count(),
            0
        );
    }
}
