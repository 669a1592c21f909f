//! The export of a journal as a page without scripts, links or further files.

use maud::{DOCTYPE, Html, html};
use serde_json::Value;

use super::export::UserRecords;
use super::stamp;
use super::texts::{self, Text};

const STYLE: Html = Html::from_already_escaped_const(
    "body{font:14px sans-serif} table{width:100%;table-layout:fixed;border-collapse:collapse} \
     th:nth-child(5){width:30%} small{display:block;color:#555} td div+div{margin-top:6px} \
     td,th{border-top:1px solid #ccc;padding:6px;text-align:left;vertical-align:top;\
     white-space:pre-wrap;overflow-wrap:anywhere}",
);

/// The page of an export.
pub(super) fn render(export: &UserRecords<'_>) -> Html {
    let UserRecords {
        journal,
        user,
        start,
        end,
        ..
    } = export;

    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                title { (user) }
                meta http-equiv="Content-Security-Policy"
                    content="default-src 'none'; style-src 'unsafe-inline'";
                style { (STYLE) }
            }
            body {
                h1 { (user) }
                p { "The records of the journal " (journal) " from " (start) " to " (end) "." }
                @for problem in export.problems {
                    p { strong { "Not verified: " (problem) } }
                }
                h2 { "What this export cannot contain" }
                ul {
                    @for omission in export.omissions {
                        li { (omission) }
                    }
                }
                h2 { "Records" }
                table {
                    tr {
                        @for heading in ["Time", "Event", "From", "To", "Text", "Record"] {
                            th { (heading) }
                        }
                    }
                    @for record in &export.records { (row(record)) }
                }
            }
        }
    }
}

/// The texts of these members, one on each line.
fn members(object: &Value, names: &[&str]) -> String {
    Vec::from_iter(names.iter().filter_map(|name| object[name].as_str())).join("\n")
}

fn row(record: &Value) -> Html {
    let number = |name: &str| record[name].as_u64().unwrap_or(0);
    let xml = members(record, &["xml"]);

    html! {
        tr {
            td { (stamp(number("at")).replace('T', " ")) }
            td { (members(record, &["event", "affiliation", "rule"])) }
            td { (members(record, &["sender", "user", "from"])) }
            td { (members(record, &["to", "room", "nick"])) }
            td {
                @for text in texts::of_record(record) { (paragraph(&text)) }
                @if !xml.is_empty() {
                    details { summary { "XML" } (xml) }
                }
            }
            td { (members(record, &["address"])) " #" (number("number")) }
        }
    }
}

/// One text of a message. Each text except a plain body has a label.
fn paragraph(text: &Text) -> Html {
    html! {
        div {
            @if let Some(language) = &text.language {
                small { (text.element) " (" (language) ")" }
            } @else if text.element != "body" {
                small { (text.element) }
            }
            (text.text)
        }
    }
}
