//! Reads Prosody's stores. Files and SQL have the same stores: documents, and lists of stanzas.

pub mod files;
pub mod lua;
mod push;
mod services;
pub mod sql;
mod users;

use std::path::{Path, PathBuf};

use crate::account::filled;
use crate::collector::{Collector, Fact};
use crate::input::{self, Parsed};
use crate::model::{Address, Archived, Damage, Item, Record, Upload};
use crate::stanzas;
use crate::xml::Element;
use lua::Value;

/// Stores that hold only caches, or state of the running server. Rooms repeat `persistent` in
/// their configuration.
const TRANSIENT: [&str; 9] = [
    "archive_cleanup",
    "archive2_cleanup",
    "muc_log_cleanup",
    "cron",
    "persistent",
    "smacks_h",
    "state",
    "upload_stats",
    "http_file_share",
];

/// Reads a document of a store.
type DocumentReader = fn(&Address, &Value<'_>, &mut Collector<'_>) -> Parsed<()>;

/// The kind of data in a store of documents, and its reader.
fn document_reader(store: &str) -> Option<(&'static str, DocumentReader)> {
    Some(match store {
        "accounts" => ("account", users::account),
        "account_details" | "account_activity" | "lastlog" | "lastlog2" => {
            ("account details", users::details)
        }
        "roster" => ("roster", users::roster),
        "blocklist" => ("block list", users::block_list),
        "privacy" => ("privacy lists", users::privacy),
        "archive_prefs" | "archive2_prefs" => ("archive preferences", users::preferences),
        "vcard" => ("vCard", users::vcard),
        "private" => ("private XML", users::private),
        "cloud_notify" => ("push registrations", push::registrations),
        "tombstones" => ("deleted accounts", users::tombstones),
        "pep" => ("PEP nodes", services::pep),
        "pubsub_nodes" => ("pubsub node", services::service_node),
        "config" => ("room", services::room),
        "vcard_muc" => ("avatar of a room", services::room_vcard),
        "group_info" => ("group", services::group),
        "groups" => ("members of a group", services::members),
        _ => return None,
    })
}

/// The damage of an unreadable document.
fn document_damage(store: &str, key: &Address) -> Damage {
    match store {
        "tombstones" => Damage::lost(key),
        // The name of the node is in the place of the user.
        "pubsub_nodes" => Damage::of(&key.domain),
        _ => Damage::of(key),
    }
}

/// Reports an entry of a store that has no reader.
fn unknown_store(store: &str, host: &str, out: &mut Collector<'_>) {
    out.unknown(format_args!("store {store}"), host, 1);
}

/// The kind of data in a store of lists.
#[derive(Clone, Copy)]
enum List<'a> {
    Archive,
    RoomArchive,
    Offline,
    /// The items of this node.
    Items(&'a str),
    Uploads,
}

/// An entry of a list.
struct Entry {
    key: Option<String>,
    time: Option<i64>,
    with: Option<String>,
    xml: String,
    order: i64,
}

impl<'a> List<'a> {
    fn of(store: &'a str) -> Option<Self> {
        Some(match store {
            "archive" | "archive2" => Self::Archive,
            "muc_log" => Self::RoomArchive,
            "offline" => Self::Offline,
            "uploads" => Self::Uploads,
            _ => Self::Items(
                store
                    .strip_prefix("pep_")
                    .or(store.strip_prefix("pubsub_"))?,
            ),
        })
    }

    fn describe(self, owner: &Address) -> String {
        match self {
            Self::Archive | Self::RoomArchive => format!("archived message of {owner}"),
            Self::Offline => format!("offline message of {owner}"),
            Self::Items(node) => format!("item in node {node} of {owner}"),
            Self::Uploads => "uploaded file".to_owned(),
        }
    }

    /// The damage of an unreadable entry.
    fn damage(self, key: &Address) -> Damage {
        match self {
            // The list also has uploads that have expired, or have never finished.
            Self::Uploads => Damage::None,
            Self::Archive | Self::RoomArchive => Damage::lost(key),
            Self::Offline | Self::Items(_) => Damage::of(key),
        }
    }

    /// Reads an entry. `roots` are the directories that may have uploaded files.
    fn read(
        self,
        owner: &Address,
        entry: Entry,
        roots: &[PathBuf],
        out: &mut Collector<'_>,
    ) -> Parsed<()> {
        let Entry {
            key,
            time,
            with,
            xml,
            order,
        } = entry;
        let owner = owner.clone();
        let id = key.ok_or("It has no id.");
        let required_time = time.ok_or("It has no valid time.");
        let fact = match self {
            Self::Archive | Self::RoomArchive => {
                let message = Archived {
                    owner,
                    is_room: false,
                    id: id?,
                    time: required_time?,
                    peer: with,
                    xml,
                    origin: None,
                };
                Fact::Record(match self {
                    Self::Archive => Record::Archived(message),
                    _ => stanzas::in_room(
                        Archived {
                            peer: None,
                            ..message
                        },
                        None,
                    )?,
                })
            }
            Self::Offline => Fact::Record(stanzas::offline(owner, time, Element::parse(&xml)?)?),
            Self::Items(node) => Fact::Item(
                owner,
                node.to_owned(),
                Item {
                    id: id?,
                    publisher: with,
                    time,
                    xml,
                },
            ),
            Self::Uploads => {
                let id = id?;
                let request = Element::parse(&xml)?;
                let name = filled(request.attribute("filename")).ok_or("It has no name.")?;
                let file = uploaded_file(&owner.domain, &id, roots)?;
                Fact::Record(Record::Upload(Upload {
                    host: Some(owner.domain),
                    url_path: format!("/file_share/{id}/{name}"),
                    name,
                    content_type: filled(request.attribute("content-type")),
                    uploader: with.as_deref().map(Address::of),
                    time: required_time?,
                    bytes: input::size(&file),
                    file,
                }))
            }
        };
        out.push(fact, order);
        Ok(())
    }
}

/// Finds `HOST/http_file_share/ID.bin`. A root can also be one of the directories in that path.
fn uploaded_file(host: &str, id: &str, roots: &[PathBuf]) -> Parsed<PathBuf> {
    let encode = |text: &str| -> String {
        let byte = |it: u8| {
            if it.is_ascii_alphanumeric() {
                char::from(it).into()
            } else {
                format!("%{it:02x}")
            }
        };
        text.bytes().map(byte).collect()
    };
    let name = format!("{}.bin", encode(id));
    let paths = [
        format!("{}/http_file_share/{name}", encode(host)),
        format!("http_file_share/{name}"),
        name,
    ];
    let mut found = roots.iter().flat_map(|root| {
        paths
            .iter()
            .filter_map(|path| input::below(root, Path::new(path)))
    });
    found.find(|path| path.is_file()).ok_or(
        "The file is missing or is a symbolic link. If Prosody's data directory is elsewhere, name it with --uploads.",
    )
}
