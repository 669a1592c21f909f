//! The tables of profiles and private XML. Features write them; exports, imports and
//! lists also read them.

use std::collections::BTreeMap;

use jid::BareJid;
use minidom::Element;

use crate::base::codecs;

crate::store::table! {
    /// The vCard of an account or a room (XEP-0054).
    pub VCARD: Document<Element> = "vcard", codecs::ELEMENT,
    owner: Address, removal: Retire, moved: Yes, readers: None, damaged: Skip;
    /// Private XML (XEP-0049). A field is the name of an element, a space and its namespace.
    pub PRIVATE: Map<str, Element> = "private", codecs::ELEMENT,
    owner: Account, removal: Retire, moved: Yes, readers: None, damaged: Skip;
    /// The searchable texts of users (XEP-0055): `first`, `last`, `nick` and `email`.
    pub USER_SEARCH: Map<BareJid, BTreeMap<String, String>> = "directory", Codec::JSON,
    owner: Domain, removal: Erase, moved: Yes, readers: All, damaged: Skip, flags: [Indexed, Paged]
}
