//! Generates `muster.doap` (XEP-0453) from the table of features. After a change:
//! `MUSTER_BLESS=1 cargo test --workspace --test documents`.

use muster_proto::Element;
use muster_proto::hooks::Spec;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../muster.doap");

/// The specifications that are implemented in part, each with the missing part.
const PARTIAL: [(&str, &str); 9] = [
    (
        "XEP-0060",
        "The only option of a subscription is pubsub#deliver.",
    ),
    ("XEP-0124", "One stream for each session."),
    ("XEP-0133", "No commands that restart or stop the service."),
    ("XEP-0227", "Import and export by the operator."),
    (
        "XEP-0355",
        "Admin mode only. Service discovery is not nested.",
    ),
    ("XEP-0356", "No roster pushes and no presence."),
    ("XEP-0463", "The room sends complete lists, not deltas."),
    ("XEP-0484", "TLS early data is not accepted."),
    ("XEP-0490", "No server assist."),
];

const HEAD: &str = "\
<?xml version='1.0' encoding='UTF-8'?>
<rdf:RDF xmlns:rdf='http://www.w3.org/1999/02/22-rdf-syntax-ns#' xmlns='http://usefulinc.com/ns/doap#' xmlns:xmpp='https://linkmauve.fr/ns/xmpp-doap#'>
  <Project>
    <name>Muster</name>
    <shortdesc xml:lang='en'>An XMPP server in which many nodes serve one domain</shortdesc>
    <license rdf:resource='https://spdx.org/licenses/Apache-2.0'/>
    <programming-language>Rust</programming-language>
    <os>Linux</os>
    <category rdf:resource='https://linkmauve.fr/ns/xmpp-doap#category-server'/>
";

/// The `<implements/>` element of an RFC or a XEP. Other features have none.
fn implements(Spec { name, version, .. }: Spec) -> Option<String> {
    if let Some(number) = name.strip_prefix("RFC ") {
        return Some(format!(
            "    <implements rdf:resource='https://www.rfc-editor.org/info/rfc{number}'/>\n"
        ));
    }
    let number = name.strip_prefix("XEP-")?;
    let (status, note) = match PARTIAL.iter().find(|(partial, _)| *partial == name) {
        Some((_, note)) => (
            "partial",
            format!("\n        <xmpp:note xml:lang='en'>{note}</xmpp:note>"),
        ),
        None => ("complete", String::new()),
    };
    Some(format!(
        "    <implements>
      <xmpp:SupportedXep>
        <xmpp:xep rdf:resource='https://xmpp.org/extensions/xep-{number}.html'/>
        <xmpp:status>{status}</xmpp:status>
        <xmpp:version>{version}</xmpp:version>{note}
      </xmpp:SupportedXep>
    </implements>
"
    ))
}

#[test]
fn the_doap_file_lists_every_specification() {
    let specifications: String = muster_features::table()
        .into_iter()
        .filter_map(implements)
        .collect();
    let doap = format!("{HEAD}{specifications}  </Project>\n</rdf:RDF>\n");
    doap.parse::<Element>().unwrap();
    assert_eq!(
        doap.matches(">partial<").count(),
        PARTIAL.len(),
        "PARTIAL names an unknown specification"
    );
    if std::env::var_os("MUSTER_BLESS").is_some() {
        std::fs::write(FILE, &doap).unwrap();
    }
    assert!(
        std::fs::read_to_string(FILE).unwrap() == doap,
        "MUSTER_BLESS=1 generates muster.doap again"
    );
}
