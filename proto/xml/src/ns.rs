//! XML namespaces, named as their specifications name them.

/// Stream headers over WebSocket (RFC 7395 §3.3.2).
pub const FRAMING: &str = "urn:ietf:params:xml:ns:xmpp-framing";
/// The element around stanzas over HTTP (XEP-0124).
pub const HTTP_BIND: &str = "http://jabber.org/protocol/httpbind";
/// XMPP's additions to BOSH (XEP-0206).
pub const XBOSH: &str = "urn:xmpp:xbosh";
/// Client streams (RFC 6120 §4.8.2).
pub const CLIENT: &str = "jabber:client";
/// Server streams (RFC 6120 §4.8.2).
pub const SERVER: &str = "jabber:server";
/// Dialback between servers (XEP-0220).
pub const DIALBACK: &str = "jabber:server:dialback";
/// Dialback, the stream feature.
pub const DIALBACK_FEATURE: &str = "urn:xmpp:features:dialback";
/// Bidirectional streams between servers (XEP-0288).
pub const BIDI: &str = "urn:xmpp:bidi";
/// Bidirectional streams, the stream feature.
pub const BIDI_FEATURE: &str = "urn:xmpp:features:bidi";
/// Streams of external components (XEP-0114).
pub const COMPONENT: &str = "jabber:component:accept";
/// The stream element itself (RFC 6120 §4.8.1).
pub const STREAM: &str = "http://etherx.jabber.org/streams";
/// Stream error conditions (RFC 6120 §4.9.2).
pub const STREAMS: &str = "urn:ietf:params:xml:ns:xmpp-streams";
/// Stanza error conditions (RFC 6120 §8.3.2).
pub const STANZAS: &str = "urn:ietf:params:xml:ns:xmpp-stanzas";
/// STARTTLS (RFC 6120 §5).
pub const TLS: &str = "urn:ietf:params:xml:ns:xmpp-tls";
/// SASL (RFC 6120 §6).
pub const SASL: &str = "urn:ietf:params:xml:ns:xmpp-sasl";
/// Extensible SASL (XEP-0388).
pub const SASL2: &str = "urn:xmpp:sasl:2";
/// Tasks that complete stored keys (XEP-0480).
pub const SASL_UPGRADE: &str = "urn:xmpp:sasl:upgrade:0";
/// Data of such tasks for SCRAM (XEP-0480 §3).
pub const SCRAM_UPGRADE: &str = "urn:xmpp:scram-upgrade:0";
/// Channel binding types (XEP-0440).
pub const SASL_CB: &str = "urn:xmpp:sasl-cb:0";
/// Resource binding (RFC 6120 §7).
pub const BIND: &str = "urn:ietf:params:xml:ns:xmpp-bind";
/// Resource binding inline with login (XEP-0386).
pub const BIND2: &str = "urn:xmpp:bind:0";
/// Which clients can use an account (XEP-0494).
pub const CLIENT_ACCESS: &str = "urn:xmpp:cam:0";
/// Search for people (XEP-0055).
pub const SEARCH: &str = "jabber:iq:search";
/// Components that act for users (XEP-0356).
pub const PRIVILEGE: &str = "urn:xmpp:privilege:2";
/// Components that act in place of the server (XEP-0355).
pub const DELEGATION: &str = "urn:xmpp:delegation:2";
/// Reports of accounts to administrators, only between sessions of this server.
pub const ACCOUNT: &str = "urn:muster:account";
/// Tokens of invitations (XEP-0379).
pub const PARS: &str = "urn:xmpp:pars:0";
/// The stream feature: invitations open registration (XEP-0445).
pub const IBR_TOKEN: &str = "urn:xmpp:ibr-token:0";
/// Tokens for fast login (XEP-0484).
pub const FAST: &str = "urn:xmpp:fast:0";
/// Session establishment (RFC 3921 §3), kept as a no-op for old clients.
pub const SESSION: &str = "urn:ietf:params:xml:ns:xmpp-session";
/// Rosters (RFC 6121 §2).
pub const ROSTER: &str = "jabber:iq:roster";
/// The roster versioning stream feature (RFC 6121 §2.6).
pub const ROSTER_VER: &str = "urn:xmpp:features:rosterver";
/// The pre-approval stream feature (RFC 6121 §3.4).
pub const PRE_APPROVAL: &str = "urn:xmpp:features:pre-approval";
/// The namespace of the prefix `xml`.
pub const XML: &str = "http://www.w3.org/XML/1998/namespace";

/// Last activity (XEP-0012).
pub const LAST: &str = "jabber:iq:last";
/// Contact addresses of a server (XEP-0157).
pub const SERVER_INFO: &str = "http://jabber.org/network/serverinfo";
/// Message archives (XEP-0313).
pub const MAM: &str = "urn:xmpp:mam:2";
/// Message archives, with ids, flipped pages and metadata (XEP-0313 §7).
pub const MAM_EXTENDED: &str = "urn:xmpp:mam:2#extended";
/// XEP-0313 §6: queries may say whether they want messages of rooms.
pub const MAM_GROUPCHAT: &str = "urn:xmpp:mam:2#groupchat-field";
/// Full-text search in archives (XEP-0431).
pub const FULL_TEXT: &str = "urn:xmpp:fulltext:0";
/// Stable stanza ids (XEP-0359).
pub const SID: &str = "urn:xmpp:sid:0";
/// Ids of occupants (XEP-0421).
pub const OCCUPANT_ID: &str = "urn:xmpp:occupant-id:0";
/// Message retraction (XEP-0424).
pub const RETRACT: &str = "urn:xmpp:message-retract:1";
/// Archives keep a tombstone of a retracted message (XEP-0424 §5).
pub const RETRACT_TOMBSTONE: &str = "urn:xmpp:message-retract:1#tombstone";
/// Retraction by moderators (XEP-0425).
pub const MODERATE: &str = "urn:xmpp:message-moderate:1";
/// Retraction by moderators as clients of 2023 know it (XEP-0425, version 0.2).
pub const MODERATE_0: &str = "urn:xmpp:message-moderate:0";
/// Message retraction as clients of 2023 know it (XEP-0424, version 0.3).
pub const RETRACT_0: &str = "urn:xmpp:message-retract:0";
/// References to earlier messages (XEP-0422).
pub const FASTEN: &str = "urn:xmpp:fasten:0";
/// Result sets (XEP-0059).
pub const RSM: &str = "http://jabber.org/protocol/rsm";
/// Validation of form fields (XEP-0122).
pub const VALIDATE: &str = "http://jabber.org/protocol/xdata-validate";
/// Publish-subscribe (XEP-0060).
pub const PUBSUB: &str = "http://jabber.org/protocol/pubsub";
/// Publish-subscribe, for owners.
pub const PUBSUB_OWNER: &str = "http://jabber.org/protocol/pubsub#owner";
/// Publish-subscribe, notifications.
pub const PUBSUB_EVENT: &str = "http://jabber.org/protocol/pubsub#event";
/// Publish-subscribe, errors.
pub const PUBSUB_ERRORS: &str = "http://jabber.org/protocol/pubsub#errors";
/// The form with the options of a subscription.
pub const PUBSUB_OPTIONS: &str = "http://jabber.org/protocol/pubsub#subscribe_options";
/// The form that configures a node.
pub const PUBSUB_CONFIG: &str = "http://jabber.org/protocol/pubsub#node_config";
/// The form by which an owner approves a subscription.
pub const PUBSUB_AUTHORIZATION: &str = "http://jabber.org/protocol/pubsub#subscribe_authorization";
/// The form that describes a node.
pub const PUBSUB_METADATA: &str = "http://jabber.org/protocol/pubsub#meta-data";
/// Spaces: nodes that group rooms (XEP-0503).
pub const SPACES: &str = "urn:xmpp:spaces:0";
/// Headers of stanzas (XEP-0131).
pub const SHIM: &str = "http://jabber.org/protocol/shim";
/// Internal elements of publish-subscribe: the nodes that a client wants, and
/// reports of its presence.
pub const INTERESTS: &str = "urn:muster:interests";
/// Tells a local room that an entering user has no account.
pub const GUEST: &str = "urn:muster:guest";
/// The user for whom a local service sends a stanza.
pub const AUTHOR: &str = "urn:muster:author";
/// Requests of a local account to a local room about its occupants.
pub const OCCUPANTS: &str = "urn:muster:occupants";
/// The subscription state that two accounts compare after the recovery of a site.
pub const SUBSCRIPTION: &str = "urn:muster:subscription";
/// The resources of a local account that must not get a presence.
pub const HIDDEN: &str = "urn:muster:hidden";
/// Avatars, the picture (XEP-0084).
pub const AVATAR_DATA: &str = "urn:xmpp:avatar:data";
/// Avatars, which picture is shown (XEP-0084).
pub const AVATAR_METADATA: &str = "urn:xmpp:avatar:metadata";
/// Avatars in vCards, their hash in presence (XEP-0153).
pub const VCARD_UPDATE: &str = "vcard-temp:x:update";
/// Bookmarks (XEP-0402).
pub const BOOKMARKS: &str = "urn:xmpp:bookmarks:1";
/// Bookmarks in one element (XEP-0048).
pub const STORAGE_BOOKMARKS: &str = "storage:bookmarks";
/// Client states (XEP-0352).
pub const CSI: &str = "urn:xmpp:csi:0";
/// File upload (XEP-0363).
pub const HTTP_UPLOAD: &str = "urn:xmpp:http:upload:0";
/// Purposes of uploads (XEP-0363 §5).
pub const UPLOAD_PURPOSE: &str = "urn:xmpp:http:upload:purpose:0";
/// The purpose of files in messages (XEP-0363 §5.1).
pub const UPLOAD_FOR_MESSAGES: &str = "urn:xmpp:http:upload:purpose:0#message";
/// External services (XEP-0215).
pub const EXTERNAL_SERVICES: &str = "urn:xmpp:extdisco:2";
/// Push notifications (XEP-0357).
pub const PUSH: &str = "urn:xmpp:push:0";
/// The form in a push notification (XEP-0357 §7).
pub const PUSH_SUMMARY: &str = "urn:xmpp:push:summary";
/// Internal: the requests of the API about push registrations, and the outcomes of notifications
/// that a node has sent.
pub const DIRECT_PUSH: &str = "urn:muster:push";
/// Reports to administrators (XEP-0377).
pub const REPORTING: &str = "urn:xmpp:reporting:1";
/// The address in a report between servers (XEP-0377).
pub const JID: &str = "urn:xmpp:jid:0";
/// Data forms (XEP-0004).
pub const DATA: &str = "jabber:x:data";
/// Service discovery, information (XEP-0030).
pub const DISCO_INFO: &str = "http://jabber.org/protocol/disco#info";
/// Service discovery, items (XEP-0030).
pub const DISCO_ITEMS: &str = "http://jabber.org/protocol/disco#items";
/// Rooms (XEP-0045).
pub const MUC: &str = "http://jabber.org/protocol/muc";
/// Nicknames of senders.
pub const NICK: &str = "http://jabber.org/protocol/nick";
/// Rooms, for users.
pub const MUC_USER: &str = "http://jabber.org/protocol/muc#user";
/// Rooms, for administrators.
pub const MUC_ADMIN: &str = "http://jabber.org/protocol/muc#admin";
/// Rooms, for owners.
pub const MUC_OWNER: &str = "http://jabber.org/protocol/muc#owner";
/// The room configuration form.
pub const MUC_ROOMCONFIG: &str = "http://jabber.org/protocol/muc#roomconfig";
/// Extended information about a room.
pub const MUC_ROOMINFO: &str = "http://jabber.org/protocol/muc#roominfo";
/// The voice request form.
pub const MUC_REQUEST: &str = "http://jabber.org/protocol/muc#request";
/// The form that registers a nickname with a room.
pub const MUC_REGISTER: &str = "http://jabber.org/protocol/muc#register";
/// MucSub, ejabberd's subscriptions to rooms.
pub const MUCSUB: &str = "urn:xmpp:mucsub:0";
/// Internal: the stanzas between a room and the accounts of its subscribers.
pub const SUBSCRIBERS: &str = "urn:muster:mucsub";
/// Mentions for people who are not in the room (XEP-0452).
pub const MENTIONS: &str = "urn:xmpp:mmn:0";
/// References (XEP-0372).
pub const REFERENCE: &str = "urn:xmpp:reference:0";
/// Search for rooms (XEP-0433).
pub const CHANNEL_SEARCH: &str = "urn:xmpp:channel-search:0:search";
/// The form of a search for rooms (XEP-0433).
pub const CHANNEL_SEARCH_PARAMS: &str = "urn:xmpp:channel-search:0:search-params";
/// Errors of a search for rooms (XEP-0433).
pub const CHANNEL_SEARCH_ERROR: &str = "urn:xmpp:channel-search:0:error";
/// Versions of the affiliations of a room (XEP-0463).
pub const MUC_AFFILIATIONS: &str = "urn:xmpp:muc:affiliations:1";
/// Hats (XEP-0317).
pub const HATS: &str = "urn:xmpp:hats:0";
/// Forms of commands about hats (XEP-0317).
pub const HATS_COMMANDS: &str = "urn:xmpp:hats:commands";
/// Private XML storage (XEP-0049).
pub const PRIVATE: &str = "jabber:iq:private";
/// Reflected messages keep their id (XEP-0045 §7.4).
pub const MUC_STABLE_ID: &str = "http://jabber.org/protocol/muc#stable_id";
/// The room answers pings of occupants to themselves (XEP-0410 §3.3).
pub const MUC_SELF_PING: &str = "http://jabber.org/protocol/muc#self-ping-optimization";
/// Ad-hoc commands (XEP-0050).
pub const COMMANDS: &str = "http://jabber.org/protocol/commands";
/// vCards (XEP-0054).
pub const VCARD: &str = "vcard-temp";
/// vCard4 (RFC 6351).
pub const VCARD4: &str = "urn:ietf:params:xml:ns:vcard-4.0";
/// The node of a user's vCard4 (XEP-0292).
pub const VCARD4_NODE: &str = "urn:xmpp:vcard4";
/// In-band registration (XEP-0077).
pub const REGISTER: &str = "jabber:iq:register";
/// In-band registration, the stream feature.
pub const REGISTER_FEATURE: &str = "http://jabber.org/features/iq-register";
/// Chat states (XEP-0085).
pub const CHAT_STATES: &str = "http://jabber.org/protocol/chatstates";
/// Software version (XEP-0092).
pub const VERSION: &str = "jabber:iq:version";
/// Entity capabilities (XEP-0115).
pub const CAPS: &str = "http://jabber.org/protocol/caps";
/// Service administration (XEP-0133).
pub const ADMIN: &str = "http://jabber.org/protocol/admin";
/// Offline messages, as advertised by XEP-0160.
pub const MSG_OFFLINE: &str = "msgoffline";
/// Jingle sessions, such as calls (XEP-0166).
pub const JINGLE: &str = "urn:xmpp:jingle:1";
/// Delivery receipts (XEP-0184).
pub const RECEIPTS: &str = "urn:xmpp:receipts";
/// Stream management (XEP-0198).
pub const SM: &str = "urn:xmpp:sm:3";
/// Limits of a stream (XEP-0478).
pub const STREAM_LIMITS: &str = "urn:xmpp:stream-limits:0";
/// Pings (XEP-0199).
pub const PING: &str = "urn:xmpp:ping";
/// Entity time (XEP-0202).
pub const TIME: &str = "urn:xmpp:time";
/// Delayed delivery (XEP-0203).
pub const DELAY: &str = "urn:xmpp:delay";
/// Direct invitations (XEP-0249).
pub const CONFERENCE: &str = "jabber:x:conference";
/// Blocking (XEP-0191).
pub const BLOCKING: &str = "urn:xmpp:blocking";
/// Errors of blocking (XEP-0191).
pub const BLOCKING_ERRORS: &str = "urn:xmpp:blocking:errors";
/// Carbons (XEP-0280).
pub const CARBONS: &str = "urn:xmpp:carbons:2";
/// Carbons, with all recommended rules (XEP-0280 §6.2).
pub const CARBONS_RULES: &str = "urn:xmpp:carbons:rules:0";
/// Portable Import/Export Format, XEP-0227.
pub const PIE: &str = "urn:xmpp:pie:0";
/// Forwarding (XEP-0297).
pub const FORWARD: &str = "urn:xmpp:forward:0";
/// Inbox (XEP-0430).
pub const INBOX: &str = "urn:xmpp:inbox:1";
/// Message Displayed Synchronization (XEP-0490): the node and its payload.
pub const DISPLAYED: &str = "urn:xmpp:mds:displayed:0";
/// Unread counts and notifications between local rooms, accounts and the API.
pub const CONVERSATIONS: &str = "urn:muster:conversations";
/// Chat markers (XEP-0333).
pub const MARKERS: &str = "urn:xmpp:chat-markers:0";
/// Processing hints (XEP-0334).
pub const HINTS: &str = "urn:xmpp:hints";
/// Room Activity Indicators (XEP-0437).
pub const RAI: &str = "urn:xmpp:rai:0";
/// Tells a client that the part of a site is missing from a list.
pub const UNANSWERED: &str = "muster:unanswered:0";
/// Tells another server that an event was not filtered by the interests of its clients.
pub const UNFILTERED: &str = "muster:unfiltered:0";
/// The application-specific conditions that Muster adds to stanza errors (RFC 6120 §8.3.4).
pub const MUSTER_ERRORS: &str = "muster:errors:0";
/// The beginning of all internal namespaces. No stream reads or writes their elements.
pub const INTERNAL: &str = "urn:muster:";
/// Internal queries to accounts and rooms, for administrators. Clients cannot send them.
pub const INSPECTION: &str = "urn:muster:inspection:0";
