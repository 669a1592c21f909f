// The pages of the settings, and the names of common settings. The keys, defaults and descriptions come from the API.

/** A key belongs to the first page whose pattern fits. `common` names keys by their ends; all other keys are rare. */
export const PAGES = {
  organisation: {
    title: "Organisation", text: "Your name, your administrators and your contact addresses.", keys: /^admin\.|^domain\..*\.(title|admins|contacts\.[\w-]+)$/,
    common: {
      title: "Name of the organisation", "admin.admins": "Administrators of the cluster", admins: "Administrators of the domain",
      viewers: "Viewers", totp_required: "Require two-factor login (2FA)", "contacts.abuse": "Address for abuse reports",
      backup_days_max: "Days until a backup is overdue",
    },
  },
  sources: {
    title: "Directories and single sign-on", text: "Take users from LDAP, OpenID Connect or your own service.", keys: /^domain\..*\.accounts\.(ldap|oidc|jwt|http)\.\w+$/, isGrouped: true,
    common: {
      preset: "Kind of directory", urls: "Servers", base: "Search base", bind_dn: "Service account", password: "Password of the service account",
      "oidc.issuer": "Address of the provider", client_id: "Client ID", client_secret: "Client secret", secret: "Shared secret", jwks_url: "Address of the public keys", url: "Address of the service",
    },
  },
  logins: {
    title: "Registration and logins", text: "Who gets an account, and how users log in.",
    keys: /^auth\.|^limits\.(login|failures|registrations|resources)_|^domain\..*\.(anonymous\w*|registration|invitations|password_chars_min|search)$/,
    common: {
      registration: "Anyone can register (sign up)", invitations: "Invitations", anonymous: "Guests can log in", password_chars_min: "Shortest password", search: "Users can search for each other",
      token_days_max: "Days that a device stays logged in", resources_max: "Devices of one account",
    },
  },
  messages: {
    title: "Messages and history", text: "Which messages the server keeps, and for how long.", keys: /^archive\.|\.archive_days_max$|^limits\.offline_/,
    common: { default: "Messages that are archived", days_max: "Days to keep messages", legal_hold: "Legal hold", inbox: "List of conversations", offline_messages_max: "Messages that wait for an offline user" },
  },
  rooms: {
    title: "Rooms", text: "Who creates rooms, and how a new room begins.", keys: /^rooms\.|^limits\.\w*room|\.room_creators$/,
    common: { room_creators: "Who can create rooms", persistent: "Keep empty rooms", public: "List new rooms", domain_only: "Keep new rooms within their domain", members_only: "Admit only members", room_occupants_max: "People in one room" },
  },
  files: {
    title: "Files and calls", text: "The sizes of uploads, and the servers for calls.", keys: /^(upload|calls)\./,
    common: { file_bytes_max: "Largest file", account_bytes_max: "Space for each account", servers: "STUN and TURN servers", secret: "Secret of the TURN server" },
  },
  push: {
    title: "Push notifications", text: "Notify your own app through Apple, Google or a browser.", keys: /^domain\..*\.push\.((apns|fcm|webpush)\.\w+|trusted_gateways)$/, isGrouped: true,
    common: { key: "Private key", key_id: "Key ID", team_id: "Team ID", topics: "Bundle IDs", contact: "Contact address", content: "Include sender and text", trusted_gateways: "App servers that get sender and text" },
  },
  servers: {
    title: "Other servers", text: "Federation, and the links between your sites.", keys: /^(federation|peer|sites)\./,
    common: { dns: "Talk with other servers", allow: "Permit only these domains", deny: "Refuse these domains" },
  },
  integrations: {
    title: "Integrations", text: "Webhooks, streams, filters, block lists and components.", keys: /^(webhook|redis_stream|filter|block_list|component)\./,
    common: { url: "Address", events: "Events", addresses: "Accounts, rooms and domains" },
  },
  limits: {
    title: "Limits", text: "Protect the server from heavy users.", keys: /./,
    common: {
      stanza_bytes_max: "Largest message", resume_seconds_max: "Seconds to resume a lost connection", roster_items_max: "Contacts of one account", exempt_accounts: "Accounts without rate limits",
      shared_networks: "Shared networks",
    },
  },
};

const WORDS = {
  ldap: "LDAP directory", oidc: "OpenID Connect", jwt: "JSON Web Tokens", http: "HTTP service", apns: "Apple (APNs)", fcm: "Google (FCM)", webpush: "Web Push",
  ca: "certificate authority", url: "URL", tls: "TLS", id: "ID", scram: "SCRAM", ms: "in milliseconds", vcard: "profile", admin: "administration", admins: "administrators", auth: "logins",
  whois: "who sees real addresses",
};

/** `roster_bytes_max` becomes `Maximum roster bytes`. */
const words = (name) => name.replace(/(.*)_(max|min)$/, "$2imum_$1").split(/[_-]/).map((word) => WORDS[word] ?? word).join(" ").replace(/^./, (first) => first.toUpperCase());

/** Adds the page, the heading of the section, the name and the position to a setting. */
export function described(one) {
  const [page, { common }] = Object.entries(PAGES).find(([, { keys }]) => keys.test(one.key));
  const [, label] = Object.entries(common).find(([end]) => `.${one.key}`.endsWith(`.${end}`)) ?? [];
  const [, group, field] = one.key.match(/(.*)\.(.*)/);
  const [, domain, part] = group.match(/^domain\.(.*?)(?:\.accounts|\.push)?\.(ldap|oidc|jwt|http|apns|fcm|webpush|push|quota|contacts)$/) ?? [];
  const section = part ? `${words(part)} for ${domain}` : group.replace(/^(\w+)\.?/, (_, name) => `${words(name)} `).trim();
  return { ...one, page, section, label: label ?? words(field), isCommon: Boolean(label), rank: [...Object.values(common), undefined].indexOf(label) };
}
