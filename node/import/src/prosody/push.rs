//! The registrations of `mod_cloud_notify`, with the additions of the modules for Tigase's apps.

use super::lua::Value;
use crate::account::Part;
use crate::collector::Collector;
use crate::input::Parsed;
use crate::model::Address;
use crate::{stanzas, xml};

pub fn registrations(owner: &Address, data: &Value<'_>, out: &mut Collector<'_>) -> Parsed<()> {
    // The key has the node, which can be the token of a device. So no report shows it.
    for (_, entry) in data.entries() {
        out.parsed(owner, "push registration", registration(entry));
        if entry.get("filter_unknown").is_true() {
            out.unknown("push filter against unknown senders", &owner.domain, 1);
        }
    }
    Ok(())
}

fn registration(entry: &Value<'_>) -> Parsed<Part> {
    let mut children = match entry.get("options") {
        options if options.is_true() => options.to_xml(false)?,
        _ => String::new(),
    };
    write_encryption(entry.get("encryption"), &mut children);
    write_filters(entry, &mut children);

    let [service, node] = ["jid", "node"].map(|key| entry.get(key).text().unwrap_or_default());
    let time = entry.get("timestamp").number().and_then(stanzas::seconds);
    Part::push(service, node, time, &children)
}

/// The key of `mod_cloud_notify_encrypted`.
fn write_encryption(encryption: &Value<'_>, out: &mut String) {
    let Some(key) = encryption.get("key_base64").text() else {
        return;
    };

    out.push_str("<encrypt xmlns='tigase:push:encrypt:0'");
    let algorithm = encryption.get("algorithm").text().unwrap_or_default();
    xml::write_attribute("alg", algorithm, out);
    out.push('>');
    xml::write_text(key, out);
    out.push_str("</encrypt>");
}

/// The rules of `mod_cloud_notify_filters`.
fn write_filters(entry: &Value<'_>, out: &mut String) {
    let muted = entry.get("muted_jids");
    if muted.is_table() {
        out.push_str("<muted xmlns='tigase:push:filter:muted:0'>");
        for jid in muted.keys() {
            out.push_str("<item");
            xml::write_attribute("jid", &jid, out);
            out.push_str("/>");
        }
        out.push_str("</muted>");
    }

    let rules = entry.get("groupchat_rules");
    if rules.is_table() {
        out.push_str("<groupchat xmlns='tigase:push:filter:groupchat:0'>");
        for (jid, rule) in rules.entries() {
            out.push_str("<room");
            xml::write_attribute("jid", &jid, out);
            for (attribute, key) in [("allow", "when"), ("nick", "nick")] {
                if let Some(value) = rule.get(key).text() {
                    xml::write_attribute(attribute, value, out);
                }
            }
            out.push_str("/>");
        }
        out.push_str("</groupchat>");
    }
}
