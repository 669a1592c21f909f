//! The collections, with their shape, owner and content.

use super::Collection;

/// Document of an account: its credentials as JSON. An account exists when this does.
pub const CREDENTIALS: Collection = "credentials";
/// Map of a domain: one field per account (bare JID), value empty.
pub const ACCOUNTS: Collection = "accounts";
/// Map of a domain: one field per disabled account (bare JID), value empty.
pub const DISABLED: Collection = "disabled";
/// Map of an account: one field per contact (bare JID), value JSON.
pub const ROSTER: Collection = "roster";
/// Map of an account: pending inbound subscription requests, field = bare JID, value = the presence as XML.
pub const REQUESTS: Collection = "requests";
/// Log of an account: messages that wait for it, as XML.
pub const OFFLINE: Collection = "offline";
/// Map of a domain: one field per account with messages in [`OFFLINE`] (bare JID), value empty.
pub const WAITING: Collection = "waiting";
/// Map of a domain: one field per account with devices that stay in rooms (bare JID), value empty.
pub const SLEEPING: Collection = "sleeping";
/// Document of an account: its vCard as XML.
pub const VCARD: Collection = "vcard";
/// Map of an account: private XML (XEP-0049), field = name and namespace, value = the element.
pub const PRIVATE: Collection = "private";
/// Log of an account or a room: its messages, as XML.
pub const ARCHIVE: Collection = "archive";
/// Document of an account or a room: the size of its archive, JSON.
pub const ARCHIVE_SIZE: Collection = "archive-size";
/// Document of a domain or a conference domain: the progress of the daily check of its archives, JSON.
pub const ARCHIVE_SWEEP: Collection = "archive-sweep";
/// Map of an account or a room: its imported messages, field = the id on the old server, value = the id of the entry.
pub const ARCHIVE_IDS: Collection = "archive-ids";
/// Map of an account, a room or a node: digests of what an import has written, field = section, value JSON.
pub const IMPORTED: Collection = "imported";
/// Map of a domain or a service: one field per imported address, value JSON. The owner `import` has the lock as a document.
pub const IMPORTS: Collection = "imports";
/// Map of a publish-subscribe service: its nodes, field = address of the node's entity, value JSON (name, title, access).
pub const PUBSUB_NODES: Collection = "pubsub-nodes";
/// Map of a bare JID: the nodes of services that name it, field as above, value JSON. The nodes write it.
pub const PUBSUB_MEMBERSHIPS: Collection = "pubsub-memberships";
/// Map of an account: the storage that each of its nodes at services takes, field as above, value JSON. The nodes write it.
pub const PUBSUB_USAGE: Collection = "pubsub-usage";
/// Map of an account or a node of a service: published items (XEP-0163), field = node, line feed, item; value = the payload as XML.
pub const PUBSUB: Collection = "pubsub";
/// Map of an account or a room: the state of features, one field per feature, value JSON.
pub const FEATURES: Collection = "features";
/// Map of an account: the secrets from which login tokens are derived (XEP-0484), one field per client, value JSON.
pub const TOKENS: Collection = "tokens";
/// Map of an account: its sessions of the dashboard, field = a hash of the cookie, value JSON. Every change of the
/// password or of the account's state removes the map.
pub const DASHBOARD_SESSIONS: Collection = "dashboard-sessions";
/// Document of an account: its secret for one-time codes (TOTP) with the last used code, sealed.
pub const TOTP: Collection = "totp";
/// Map of an account or a domain: its invitations (XEP-0401), field = a digest of the token, value JSON.
pub const INVITATIONS: Collection = "invitations";
/// Map of a domain: addresses that are reserved by invitations, field = bare JID, value JSON.
pub const RESERVATIONS: Collection = "reservations";
/// Map of a domain: the searchable data of users (XEP-0055), field = bare JID, value JSON.
pub const DIRECTORY: Collection = "directory";
/// Map of a domain: settings that administrators have changed at run time (XEP-0133), value JSON.
pub const SETTINGS: Collection = "settings";
/// Map of the owner `cluster`: the domains that were added at run time, field = name, value JSON.
pub const DOMAINS: Collection = "domains";
/// Log of the owner `cluster`: the names of the last changed [`DOMAINS`], as JSON. The ids count from 1.
pub const DOMAIN_CHANGES: Collection = "domain-changes";
/// Map of the owner `cluster`: the removed [`DOMAINS`] whose data this site has erased, value = the time of their creation.
pub const ERASED_DOMAINS: Collection = "erased-domains";
/// Map of an account: one field per persistent room that counts for it (bare JID), value empty. Rooms write it.
pub const PERSISTENT_ROOMS: Collection = "persistent-rooms";
/// Map of a domain: the state of the synchronisation with its directory, and requests of administrators, value JSON.
pub const SYNC_STATE: Collection = "sync-state";
/// Map of a domain: what the synchronisation has stored for each user of the directory, field = bare JID, value JSON.
pub const SYNC_USERS: Collection = "sync-users";
/// Map of a domain: the same for each group of the directory, field = the id of the group, value JSON.
pub const SYNC_GROUPS: Collection = "sync-groups";
/// Map of a domain: accounts from the directory that the synchronisation must read again (bare JID), value empty.
pub const SYNC_CHANGES: Collection = "sync-changes";
/// The collections that are deleted with an account.
pub const OF_ACCOUNT: [Collection; 19] = [
    CREDENTIALS,
    ROSTER,
    REQUESTS,
    OFFLINE,
    VCARD,
    PRIVATE,
    FEATURES,
    ARCHIVE,
    ARCHIVE_SIZE,
    ARCHIVE_IDS,
    IMPORTED,
    PUBSUB,
    TOKENS,
    TOTP,
    INVITATIONS,
    PERSISTENT_ROOMS,
    PUBSUB_USAGE,
    SITE_RECEIVED,
    SITE_ARCHIVED,
];
/// Map of a domain: its shared groups, field = id, value JSON.
pub const GROUPS: Collection = "groups";
/// Map of a group (domain, slash, id): one field per member (bare JID), value = its name as text.
pub const GROUP_MEMBERS: Collection = "group-members";
/// Map of an account: one field per group that can have it as a member (id), value empty.
pub const ACCOUNT_GROUPS: Collection = "account-groups";
/// Map of a domain: one field per group (id), with a value that differs after each change.
pub const GROUP_REVISIONS: Collection = "group-revisions";
/// Map of the owner `cluster`: one field per domain with groups, with a value that differs after each change.
pub const GROUP_DOMAINS: Collection = "group-domains";
/// Map of a domain: unfinished operations on groups, field = id, line feed, random number; value = a time in milliseconds.
pub const GROUP_CHANGES: Collection = "group-changes";
/// Map of a conference domain: one field per persistent or public room (bare JID), value JSON (name, public).
pub const ROOMS: Collection = "rooms";
/// Map of a conference domain: the number of occupants of each occupied open room (bare JID), value JSON. Rooms write it.
pub const ROOM_OCCUPANTS: Collection = "room-occupants";
/// Map of a domain or a conference domain: the state of its search index, and the sizes of its long [`LISTS`], value JSON.
pub const LIST_STATE: Collection = "list-state";
/// Map of the same owner: the search index of [`DIRECTORY`] or [`ROOMS`], field = term and bare JID, value empty.
pub const LIST_TERMS: Collection = "list-terms";
/// Map of the same owner: the terms that each bare JID has in [`LIST_TERMS`], value JSON.
pub const LIST_ENTRIES: Collection = "list-entries";
/// The maps from which [`LIST_STATE`], [`LIST_TERMS`] and [`LIST_ENTRIES`] are derived.
pub const LISTS: [Collection; 5] = [ACCOUNTS, DISABLED, DIRECTORY, ROOMS, ROOM_OCCUPANTS];
/// The maps that grow with a domain and that requests read in pages. A store must find a page without reading all names.
pub const PAGED: [Collection; 8] =
    [ACCOUNTS, DISABLED, WAITING, DIRECTORY, ROOMS, PUBSUB_NODES, LIST_TERMS, LIST_ENTRIES];
/// Document of a room: configuration, subject, JSON.
pub const ROOM: Collection = "room";
/// Map of a room: one field per affiliated bare JID, value JSON.
pub const AFFILIATIONS: Collection = "affiliations";
/// Map of an account: one field per persistent room that lists it as a member or more (bare JID), value empty. Rooms write it.
pub const MEMBERSHIPS: Collection = "memberships";
/// Log of a room: its recent messages, as XML.
pub const HISTORY: Collection = "history";
/// Map of a queue of a webhook: one field per event (address, time), value JSON.
pub const EVENTS: Collection = "events";
/// Map of a domain: its ACME certificate and the state of its renewal. The owners `acme` and `acme-challenges` hold the rest.
pub const CERTIFICATES: Collection = "certificates";
/// Document of an address or an invitation: the lock of an operation on accounts, JSON.
pub const LOCK: Collection = "lock";
/// Map of a domain: revocations that no session has confirmed, field = bare JID and device, value JSON.
pub const REVOCATIONS: Collection = "revocations";
/// Map of a domain: one field per account whose removal is not complete (bare JID), value empty.
pub const REMOVALS: Collection = "removals";
/// Map of an account: the rooms and accounts that give it a right, field = address, line feed, reason. These holders write it.
pub const REFERENCES: Collection = "references";
/// Document of the hash of a removed account's address: the time of the removal, in milliseconds since 1970.
pub const TOMBSTONE: Collection = "tombstone";
/// Log of an account: the paths of its uploaded files.
pub const UPLOADS: Collection = "uploads";
/// Map of a domain: files of removed accounts that must be deleted, field = due time and path, value empty.
pub const DISCARDED_FILES: Collection = "discarded-files";
/// Map of the owner `cluster`: one field per recent crash of a node, with hashes of the inputs in progress, value JSON.
pub const CRASHES: Collection = "crashes";
/// Document of the owner `cluster`: hashes of the tokens with which machines join, JSON.
pub const JOIN_TOKENS: Collection = "join-tokens";
/// Map of an administrator: the invitations made for other owners, field = owner, slash, id; value = the invitation as JSON.
pub const ISSUED_INVITATIONS: Collection = "issued-invitations";
/// Document of the owner `cluster`: the table of sites, JSON.
pub const SITES: Collection = "sites";
/// Map of a bucket of the home registry: one field per record (address, line feed, version, home, state, kind), value empty.
pub const HOMES: Collection = "homes";
/// Document of an account or a room: the last change of its home record by this site, JSON.
pub const HOME: Collection = "home";
/// Log of a node: the home records that it has written recently, JSON.
pub const HOME_CHANGES: Collection = "home-changes";
/// Map of the owner `cluster`: the end of each log in [`HOME_CHANGES`], value JSON.
pub const HOME_WRITERS: Collection = "home-writers";
/// Map of the owner `cluster`: addresses whose home records need a check, field = due time and address, value empty.
pub const HOME_CHECKS: Collection = "home-checks";
/// Document of the owner `cluster`: how complete the home registry is, JSON.
pub const HOME_PROGRESS: Collection = "home-progress";
/// Log of an outbox: its entries for another site, each two lines of JSON.
pub const SITE_LOG: Collection = "site-log";
/// Document of an outbox: its producers and the positions in its log, JSON.
pub const SITE_OUTBOX: Collection = "site-outbox";
/// Document of an inbox: the last handled entry of each producer, JSON.
pub const SITE_INBOX: Collection = "site-inbox";
/// Map of an outbox or an inbox: entries that it could not read, field = their number modulo 64.
pub const SITE_UNREADABLE: Collection = "site-unreadable";
/// Map of an account: the id of the last entry that it stored in [`OFFLINE`] only, field = site and partition, value JSON.
pub const SITE_RECEIVED: Collection = "site-received";
/// Map of an account or a room: the same for its archive, in the store of the archives.
pub const SITE_ARCHIVED: Collection = "site-archived";
/// Log of an account or a room: the stanzas and orders that this site holds while the address moves, JSON.
pub const MOVE_HELD: Collection = "move-held";
/// Log of a room: its state with the occupants while it moves. The entries together are one JSON text.
pub const MOVED_ROOM: Collection = "moved-room";
/// All collections.
pub const ALL: &[Collection] = &[
    SITES,
    ARCHIVE_SWEEP,
    CREDENTIALS,
    DOMAINS,
    DOMAIN_CHANGES,
    ERASED_DOMAINS,
    ACCOUNTS,
    DISABLED,
    ROSTER,
    REQUESTS,
    OFFLINE,
    WAITING,
    SLEEPING,
    VCARD,
    PRIVATE,
    FEATURES,
    ARCHIVE,
    ARCHIVE_SIZE,
    ARCHIVE_IDS,
    IMPORTED,
    IMPORTS,
    PUBSUB,
    TOKENS,
    DASHBOARD_SESSIONS,
    TOTP,
    INVITATIONS,
    RESERVATIONS,
    DIRECTORY,
    SETTINGS,
    SYNC_STATE,
    SYNC_USERS,
    SYNC_GROUPS,
    SYNC_CHANGES,
    GROUPS,
    GROUP_MEMBERS,
    ACCOUNT_GROUPS,
    GROUP_REVISIONS,
    GROUP_DOMAINS,
    GROUP_CHANGES,
    ROOMS,
    ROOM_OCCUPANTS,
    LIST_STATE,
    LIST_TERMS,
    LIST_ENTRIES,
    ROOM,
    AFFILIATIONS,
    MEMBERSHIPS,
    PERSISTENT_ROOMS,
    HISTORY,
    EVENTS,
    CERTIFICATES,
    LOCK,
    HOMES,
    HOME,
    HOME_CHANGES,
    HOME_WRITERS,
    HOME_CHECKS,
    HOME_PROGRESS,
    MOVE_HELD,
    MOVED_ROOM,
    REVOCATIONS,
    REMOVALS,
    REFERENCES,
    TOMBSTONE,
    UPLOADS,
    DISCARDED_FILES,
    CRASHES,
    JOIN_TOKENS,
    ISSUED_INVITATIONS,
    SITE_LOG,
    SITE_OUTBOX,
    SITE_INBOX,
    SITE_UNREADABLE,
    SITE_RECEIVED,
    SITE_ARCHIVED,
    PUBSUB_NODES,
    PUBSUB_MEMBERSHIPS,
    PUBSUB_USAGE,
];
