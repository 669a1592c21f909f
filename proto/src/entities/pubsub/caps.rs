//! Reads the capabilities of a client (XEP-0115). They name the nodes whose events the client wants
//! (XEP-0163 §4.3.2).

use base64::{Engine, engine::general_purpose::STANDARD};
use minidom::Element;
use minidom::rxml::Namespace;

use crate::base::disco;
use crate::form::{FieldKind, Form};
use crate::model::sasl::Hash;
use crate::ns;
use crate::stanza::{Facts, IqType, Kind, Stanza};
use crate::xml::{Build, el};

const NOTIFY: &str = "+notify";
/// The number of nodes for which a client can request notifications.
const NODES_MAX: usize = 256;
/// The total length of the requested node names, in bytes.
const NODES_BYTES_MAX: usize = 16 * 1024;
/// The length of a hash in Base64, for the largest function.
const VER_BYTES_MAX: usize = 88;
const HASHES: [(&str, Hash); 3] = [
    ("sha-1", Hash::Sha1),
    ("sha-256", Hash::Sha256),
    ("sha-512", Hash::Sha512),
];

/// The `<c/>` element of a presence.
#[derive(Clone, Debug, Default)]
pub struct Caps {
    /// Identifies the capabilities: the hash function, a space and the hash. An id that cannot be
    /// verified contains `#`.
    pub id: String,
    /// The node of the query (§6.2). A query without a node gets the current
    /// features of the client.
    pub node: Option<String>,
}

/// The answer of a client to [`Caps::query`].
#[derive(Debug, PartialEq, Eq)]
pub struct Interests {
    /// The nodes whose events the client wants, sorted.
    pub nodes: Vec<String>,
    /// The answer matches the hash, so it also applies to other clients (§5.4).
    pub is_verified: bool,
}

impl Caps {
    /// The capabilities that a presence announces.
    pub fn of(presence: &Stanza) -> Option<Self> {
        let caps = presence
            .facts
            .contains(Facts::CAPS)
            .then(|| presence.child("c", ns::CAPS))??;
        let [hash, node, ver, ext] =
            ["hash", "node", "ver", "ext"].map(|name| caps.attr(name).unwrap_or_default());
        let is_known = HASHES.iter().any(|(name, _)| *name == hash);
        let id = if is_known && ver.len() <= VER_BYTES_MAX && !ver.contains('#') {
            format!("{hash} {ver}")
        } else {
            unverifiable_id(&[hash, node, ver, ext].join("\n"))
        };
        // In the legacy format, the node of the version lacks the features of the extensions (§13).
        Some(Self {
            id,
            node: ext.is_empty().then(|| format!("{node}#{ver}")),
        })
    }

    /// The payload of the request for the features.
    pub fn query(&self) -> Element {
        el("query", ns::DISCO_INFO).with_some("node", self.node.as_ref())
    }

    /// Reads the answer to [`Caps::query`]. `None`: the client has answered with an error.
    pub fn interests(&self, answer: &Stanza) -> Option<Interests> {
        let query = answer
            .child("query", ns::DISCO_INFO)
            .filter(|_| answer.kind == Kind::Iq(IqType::Result))?;
        let mut bytes = 0;
        let mut nodes: Vec<_> = features(&query)
            .filter_map(|var| var.strip_suffix(NOTIFY))
            .take(NODES_MAX)
            .take_while(|node| {
                bytes += node.len();
                bytes <= NODES_BYTES_MAX
            })
            .map(str::to_owned)
            .collect();
        nodes.sort();
        nodes.dedup();
        Some(Interests {
            nodes,
            is_verified: self.matches(&query) == Some(true),
        })
    }

    fn matches(&self, query: &Element) -> Option<bool> {
        let (name, ver) = self
            .id
            .split_once(' ')
            .filter(|_| is_verifiable(&self.id))?;
        let (_, hash) = HASHES.iter().find(|(known, _)| *known == name)?;
        Some(STANDARD.encode(hash.digest(hashed_text(query)?.as_bytes())) == ver)
    }
}

/// Whether an id names a hash.
pub fn is_verifiable(id: &str) -> bool {
    !id.is_empty() && !id.contains('#')
}

/// A short id for a text that is no hash of capabilities.
pub(super) fn unverifiable_id(text: &str) -> String {
    format!("#{}", STANDARD.encode(Hash::Sha256.digest(text.as_bytes())))
}

fn features(query: &Element) -> impl Iterator<Item = &str> {
    let features = query
        .children()
        .filter(|child| child.is("feature", ns::DISCO_INFO));
    features.map(|feature| feature.attr("var").unwrap_or_default())
}

/// The text that the hash covers (§5.1). `None`: the answer is ill-formed (§5.4).
fn hashed_text(query: &Element) -> Option<String> {
    let identities = query
        .children()
        .filter(|child| child.is("identity", ns::DISCO_INFO))
        .map(|it| {
            [
                it.attr("category"),
                it.attr("type"),
                it.attr_ns(&Namespace::XML, "lang"),
                it.attr("name"),
            ]
            .map(Option::unwrap_or_default)
        });
    let identities = Vec::from_iter(identities);
    let features = Vec::from_iter(features(query));
    let forms = query
        .children()
        .filter(|child| child.is("x", ns::DATA))
        .map(Form::parse);
    let mut forms = forms.collect::<Result<Vec<_>, _>>().ok()?;
    let types: Vec<_> = forms.iter().filter_map(Form::form_type).collect();
    let has_two_types = |form: &Form| {
        let fields = form.fields.iter().filter(|field| field.var == "FORM_TYPE");
        fields
            .flat_map(|field| &field.values)
            .any(|value| Some(value.as_str()) != form.form_type())
    };
    if has_duplicates(&identities)
        || has_duplicates(&features)
        || has_duplicates(&types)
        || forms.iter().any(has_two_types)
    {
        return None;
    }
    forms.retain(|form| {
        form.get("FORM_TYPE")
            .is_some_and(|field| field.kind == Some(FieldKind::Hidden))
    });
    let wanted = features.iter().filter(|var| var.ends_with(NOTIFY)).count();
    let parts = disco::hashed_parts(identities, features, &forms);
    // The text does not show where its parts begin, or which of them are features. So a forged
    // answer can have the same hash.
    let is_ambiguous = parts.iter().any(|part| part.contains('<'))
        || parts.iter().filter(|part| part.ends_with(NOTIFY)).count() != wanted;
    (!is_ambiguous).then(|| parts.join("<") + "<")
}

fn has_duplicates<T: Ord>(all: &[T]) -> bool {
    std::collections::BTreeSet::from_iter(all).len() < all.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::stanza;

    const PC: &str = "<identity category='client' type='pc'/>";
    const MOOD: &str = "<feature var='mood+notify'/>";
    const TEXT: &str = "client/pc//<mood+notify<";

    fn is_verified(attributes: &str, content: &str) -> bool {
        let presence = stanza(&format!(
            "<presence><c xmlns='{}' node='n' {attributes}/></presence>",
            ns::CAPS
        ));
        let query = format!("<query xmlns='{}'>{content}</query>", ns::DISCO_INFO);
        let answer = stanza(&format!("<iq type='result' id='1'>{query}</iq>"));
        Caps::of(&presence)
            .unwrap()
            .interests(&answer)
            .unwrap()
            .is_verified
    }

    fn form(kind: &str, types: &[&str]) -> String {
        let values: String = types
            .iter()
            .map(|it| format!("<value>{it}</value>"))
            .collect();
        format!(
            "<x xmlns='jabber:x:data' type='result'><field var='FORM_TYPE' type='{kind}'>{values}</field></x>"
        )
    }

    #[test]
    fn only_a_well_formed_answer_with_the_right_hash_is_verified() {
        let hidden = |types| form("hidden", types);
        let with_form = format!("{TEXT}a<");
        for (text, content, expected) in [
            (TEXT, format!("{MOOD}{PC}"), true),
            (TEXT, PC.to_owned(), false),
            ("client/pc//<client/pc//<", format!("{PC}{PC}"), false),
            (
                "client/pc//<mood+notify<mood+notify<",
                format!("{PC}{MOOD}{MOOD}"),
                false,
            ),
            (&with_form, format!("{PC}{MOOD}{}", hidden(&["a"])), true),
            (
                &with_form,
                format!("{PC}{MOOD}{}", hidden(&["a", "a"])),
                true,
            ),
            (
                &with_form,
                format!("{PC}{MOOD}{}", hidden(&["a", "b"])),
                false,
            ),
            (
                &format!("{with_form}a<"),
                format!("{PC}{MOOD}{}", hidden(&["a"]).repeat(2)),
                false,
            ),
            (
                TEXT,
                format!("{PC}{MOOD}{}", form("text-single", &["a"])),
                true,
            ),
            (
                TEXT,
                format!("{PC}{MOOD}<x xmlns='jabber:x:data' type='result'/>"),
                true,
            ),
            (TEXT, format!("{PC}{}", hidden(&["mood+notify"])), false),
            (
                &with_form,
                format!("{PC}<feature var='mood+notify&lt;a'/>"),
                false,
            ),
        ] {
            for (name, hash) in HASHES {
                let ver = STANDARD.encode(hash.digest(text.as_bytes()));
                assert_eq!(
                    is_verified(&format!("hash='{name}' ver='{ver}'"), &content),
                    expected,
                    "{content}"
                );
                assert!(!is_verified(&format!("hash='md5' ver='{ver}'"), &content));
                assert!(!is_verified(&format!("ver='{ver}'"), &content));
            }
        }
    }

    #[test]
    fn the_complex_example_of_the_specification_is_verified() {
        let features = [ns::MUC, ns::CAPS, ns::DISCO_INFO, ns::DISCO_ITEMS];
        let features = features
            .map(|var| format!("<feature var='{var}'/>"))
            .concat();
        let content = format!(
            "<identity xml:lang='en' category='client' name='Psi 0.11' type='pc'/>\
             <identity xml:lang='el' category='client' name='Ψ 0.11' type='pc'/>{features}\
             <x xmlns='jabber:x:data' type='result'>\
             <field var='FORM_TYPE' type='hidden'><value>urn:xmpp:dataforms:softwareinfo</value></field>\
             <field var='os'><value>Mac</value></field>\
             <field var='ip_version'><value>ipv6</value><value>ipv4</value></field>\
             <field var='os_version'><value>10.5.1</value></field>\
             <field var='software'><value>Psi</value></field>\
             <field var='software_version'><value>0.11</value></field></x>"
        );
        assert!(is_verified(
            "hash='sha-1' ver='q07IKJEyjvHSyhy//CH0CxmKi8w='",
            &content
        ));
    }
}
