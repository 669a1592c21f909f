//! Gives the values of a request their normal form, as [`muster_config`] reads them. So the checks
//! of rights, the choice of a site, the handler and the audit log see the same value, whether it
//! comes from a program, the command line or the dashboard.

use actix_web::dev::{ResourceDef, ServiceRequest, Url};
use actix_web::http::uri::{PathAndQuery, Uri};
use actix_web::web::Data;
use actix_web::{HttpMessage, HttpRequest};
use jid::{BareJid, Jid};
use muster_config::{addresses, dates, mistakes, units};
use muster_proto::authorization::Target;
use muster_proto::machine::Timestamp;
use muster_proto::{datetime, uri};
use serde::de::DeserializeOwned;
use serde_json::Value;
use url::form_urlencoded;

use self::Kind::{Account, Address, Domain, End, Name, Number, Room, Start, Word};
use self::Shape::{List, One};
use super::caller::Caller;
use super::error::{ApiError, malformed};
use super::{Operation, PATH};
use crate::forwarding;
use crate::state::Shared;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Domain,
    /// A short name is an account.
    Account,
    /// A short name is a room.
    Room,
    /// An address or a domain of any server.
    Address,
    /// The first moment of a date.
    Start,
    /// The last moment of a date.
    End,
    Number,
    /// Text without spaces.
    Word,
    /// Text that can contain spaces.
    Name,
}

#[derive(Clone, Copy, PartialEq)]
enum Shape {
    One,
    /// An array, or a text with separators.
    List,
}

/// The name of a field, the beginning of the paths that have it, and its type. The first fitting
/// row counts. Fields are read in this order, because a domain or an address gives the domain of
/// later short names.
const FIELDS: &[(&str, &str, Shape, Kind)] = &[
    ("{domain}", "/", One, Domain),
    ("domain", "/", One, Domain),
    ("{name}", "/domains", One, Domain),
    ("name", "/domains", One, Domain),
    ("confirm", "/domains", One, Domain),
    ("remote", "/cluster/checks", One, Domain),
    ("{jid}", "/rooms", One, Room),
    ("{jid}", "/", One, Account),
    ("{address}", "/sites/moves", One, Account),
    ("jid", "/rooms/", One, Address),
    ("jid", "/rooms", One, Room),
    ("jid", "/accounts", One, Account),
    ("jid", "/", One, Address),
    ("{contact}", "/", One, Address),
    ("with", "/", One, Address),
    ("to", "/", One, Address),
    ("from", "/rules", One, Address),
    ("from", "/", One, Account),
    ("owner", "/", One, Account),
    ("accounts.jid", "/accounts/link", One, Account),
    ("accounts", "/presence", List, Account),
    ("add.jid", "/groups", One, Account),
    ("affiliations.jid", "/rooms/", One, Address),
    ("remove", "/groups", List, Account),
    ("rooms", "/groups", List, Room),
    ("values.muc#roomconfig_roomadmins", "/rooms", List, Address),
    ("values.muc#roomconfig_roomowners", "/rooms", List, Address),
    ("values.roomadmins", "/rooms", List, Address),
    ("values.roomowners", "/rooms", List, Address),
    ("start", "/", One, Start),
    ("end", "/", One, End),
    ("days", "/", One, Number),
    ("minutes", "/", One, Number),
    ("seconds", "/", One, Number),
    ("limit", "/", One, Number),
    ("batch_max", "/", One, Number),
    ("addresses", "/", List, Word),
    ("events", "/", List, Word),
    ("only", "/", List, Word),
    ("scopes", "/", List, Word),
    ("groups", "/", List, Name),
    ("sees", "/", List, Name),
    ("name", "/invitations", One, Name),
];

/// The JSON of a request, for the description of a mistake.
struct Body(Value);

/// Reads the values of one request.
pub(super) struct Reader {
    operation: &'static Operation,
    caller: Caller,
    shared: Data<Shared>,
    /// The hosted domain that the request has named.
    home: Option<String>,
    /// Whether the request sends a message to a room. Its sender can then be a nickname.
    is_to_room: bool,
    /// Whether the request ends an affiliation, such as a ban.
    ends_affiliation: bool,
}

impl Reader {
    /// `None`: another site has read the request, and a short name would change its meaning here.
    pub(super) fn new(
        operation: &'static Operation,
        caller: &Caller,
        request: &HttpRequest,
    ) -> Option<Self> {
        let shared = request.app_data::<Data<Shared>>()?.clone();

        (!forwarding::is_forwarded(request)).then(|| Self {
            operation,
            caller: caller.clone(),
            shared,
            home: None,
            is_to_room: false,
            ends_affiliation: false,
        })
    }

    /// Reads the path and the query.
    pub(super) async fn url(&mut self, request: &mut ServiceRequest) -> Result<(), ApiError> {
        let in_path = request.match_info().iter().map(|(name, text)| {
            let text = uri::decode(text).unwrap_or_else(|| text.to_owned());
            (format!("{{{name}}}"), text)
        });
        let query = form_urlencoded::parse(request.query_string().as_bytes()).into_owned();
        let typed = Vec::from_iter(in_path.chain(query));

        let mut values = Vec::from_iter(typed.iter().map(|(_, text)| Value::from(text.as_str())));
        let names = typed.iter().map(|(name, _)| name.clone());
        self.fields(names.zip(&mut values).collect()).await?;
        let texts = Vec::from_iter(values.iter().map(|value| match value {
            Value::String(text) => text.clone(),
            number => number.to_string(),
        }));
        if typed.iter().map(|(_, text)| text).eq(&texts) {
            return Ok(());
        }

        let pattern = format!("{PATH}{}", self.operation.path);
        let mut path = pattern.clone();
        let mut query = form_urlencoded::Serializer::new(String::new());
        for (index, ((name, _), text)) in typed.iter().zip(&texts).enumerate() {
            if index < request.match_info().segment_count() {
                path = path.replace(name, &uri::encode(text));
            } else {
                query.append_pair(name, text);
            }
        }
        let target = format!("{path}?{}", query.finish()).parse::<PathAndQuery>();
        let mut parts = request.uri().clone().into_parts();
        parts.path_and_query = Some(target.map_err(|error| malformed(&error))?);
        let normal = Uri::from_parts(parts).map_err(|error| malformed(&error))?;

        request.match_info_mut().set(Url::new(normal.clone()));
        ResourceDef::new(pattern).capture_match_info(request.match_info_mut());
        request.head_mut().uri = normal;
        Ok(())
    }

    /// Reads the body, if it is JSON. The handler refuses another one.
    pub(super) async fn body(&mut self, request: &mut ServiceRequest) -> Result<(), ApiError> {
        let Operation { method, path, .. } = *self.operation;
        if matches!(method, "get" | "delete") || path == "/accounts/import" {
            return Ok(());
        }
        let Ok(typed) = serde_json::from_str::<Value>(&forwarding::read_body(request).await?)
        else {
            return Ok(());
        };

        self.ends_affiliation = path.ends_with("/affiliations") && typed["affiliation"] == "none";
        let mut body = typed.clone();
        let mut fields = Vec::new();
        for (name, value) in body.as_object_mut().into_iter().flatten() {
            if self.row(name).is_some() {
                fields.push((name.clone(), value));
                continue;
            }
            let tables = match value {
                Value::Array(entries) => &mut entries[..],
                table => std::slice::from_mut(table),
            };
            let members = tables.iter_mut().filter_map(Value::as_object_mut).flatten();
            fields.extend(members.map(|(member, value)| (format!("{name}.{member}"), value)));
        }
        self.fields(fields).await?;

        if body != typed {
            forwarding::replace_body(request, body.to_string());
        }
        request.extensions_mut().insert(Body(body));
        Ok(())
    }

    /// The position of a field in [`FIELDS`].
    fn row(&self, name: &str) -> Option<usize> {
        FIELDS
            .iter()
            .position(|row| row.0 == name && self.operation.path.starts_with(row.1))
    }

    async fn fields(&mut self, fields: Vec<(String, &mut Value)>) -> Result<(), ApiError> {
        let known = fields
            .into_iter()
            .filter_map(|(name, value)| Some((self.row(&name)?, value)));
        let mut known = Vec::from_iter(known);
        known.sort_by_key(|(row, _)| *row);

        for (row, value) in known {
            let (name, _, shape, kind) = FIELDS[row];
            let read = match (shape, &*value) {
                _ if name == "from" && self.is_to_room => continue,
                (One, Value::String(text)) if !text.is_empty() => self.one(name, kind, text).await,
                (List, Value::String(text)) => self.list(name, kind, &[text.as_str()]).await,
                (List, Value::Array(all)) if kind != Name && all.iter().all(Value::is_string) => {
                    let texts = Vec::from_iter(all.iter().filter_map(Value::as_str));
                    self.list(name, kind, &texts).await
                }
                _ => continue,
            };
            // Such a path names no object, so the handler answers with status 403 or 404.
            if read.is_err() && kind == Domain && name.starts_with('{') {
                continue;
            }
            *value = read.map_err(|why| match kind {
                Number | Start | End => ApiError::bad_request(format!("{name}: {why}")),
                _ => ApiError::bad_request(why),
            })?;
            self.note(name, value);
        }
        Ok(())
    }

    /// Remembers what a value says about later short names.
    fn note(&mut self, name: &str, value: &Value) {
        let address = value.as_str().and_then(|text| Jid::new(text).ok());
        let options = self.shared.settings.options();
        let Some(host) = address.as_ref().map(|it| it.domain().as_str()) else {
            return;
        };

        if name == "to" && self.operation.path == "/messages" {
            self.is_to_room = options.conference(host).is_some();
        } else if self.home.is_none() && matches!(name.trim_matches(['{', '}']), "domain" | "jid") {
            self.home = options.domains.find(host).map(|(it, _)| it.name.clone());
        }
    }

    async fn list(&self, name: &str, kind: Kind, texts: &[&str]) -> Result<Value, String> {
        let mut entries = Vec::new();
        for text in texts {
            let parts = match kind {
                Name => addresses::names(text).collect(),
                Word => addresses::split(text),
                _ => addresses::split_short_names(text)?,
            };
            for part in parts {
                entries.push(self.one(name, kind, part).await?);
            }
        }
        Ok(entries.into())
    }

    async fn one(&self, name: &str, kind: Kind, text: &str) -> Result<Value, String> {
        let options = self.shared.settings.options();
        let stamp = |ms: &u64| datetime::stamp(Timestamp(*ms));

        if let Some(address) = self.known_with_star(name, kind, text).await {
            return Ok(address.to_string().into());
        }

        let normal = match kind {
            Number => return units::number(name, text).map(Value::from),
            Domain => addresses::domain(text)?,
            Account => {
                addresses::account(text, self.home(text).as_deref(), &options.domains)?.to_string()
            }
            Room => {
                addresses::room(text, self.home(text).as_deref(), &options.domains)?.to_string()
            }
            Address => self.address(text).await?.to_string(),
            Start => stamp(dates::parse(text)?.start()),
            End => stamp(dates::parse(text)?.end()),
            Word | Name => text.trim().to_owned(),
        };
        Ok(normal.into())
    }

    /// The address, if its star is no wildcard. A user can give such a name to an account or a room,
    /// and can block it. An administrator must still be able to change and remove those.
    async fn known_with_star(&self, name: &str, kind: Kind, text: &str) -> Option<BareJid> {
        if !matches!(kind, Account | Room | Address) || !text.contains('*') {
            return None;
        }
        let address = BareJid::new(text).ok().filter(|it| it.node().is_some())?;

        let is_known = match name {
            "{jid}" if kind == Room => true,
            "{contact}" if self.operation.method == "delete" => true,
            "jid" if self.ends_affiliation => true,
            _ => self.exists(&address).await,
        };
        is_known.then_some(address)
    }

    /// The domain of a text, if that is a short name. The forms of the dashboard propose the first
    /// domain of their user. A program must have only one.
    fn home(&self, text: &str) -> Option<String> {
        if text.contains('@') || self.home.is_some() {
            return self.home.clone();
        }
        let mut permitted = self.caller.permitted();
        let first = permitted.next()?;

        (self.caller.session().is_some() || permitted.next().is_none()).then(|| first.name.clone())
    }

    /// Reads an address or a domain. A name with a dot is a domain, unless an account has it.
    async fn address(&self, text: &str) -> Result<Jid, String> {
        let options = self.shared.settings.options();
        let account = addresses::account(text, self.home(text).as_deref(), &options.domains);
        let Ok(whole) = addresses::one(text) else {
            return account;
        };

        let name = whole.domain().as_str();
        let is_known = || {
            let config = self.shared.settings.config();
            let mut components = config.components.iter();
            options.federation.rules().peer(name).is_some()
                || components.any(|it| addresses::domain(&it.name).is_ok_and(|it| it == name))
        };
        if !addresses::can_be_short_name(text, &options.domains) || is_known() {
            return Ok(whole);
        }
        if !name.contains('.') {
            return account;
        }

        let account = account.ok().and_then(|it| BareJid::try_from(it).ok());
        let only_reads = self.operation.method == "get" || self.operation.path == "/traces";
        match account {
            Some(account) if !self.exists(&account).await => Ok(whole),
            Some(account) if only_reads => Ok(account.into()),
            // A user must not divert the ban of a domain by registering its name.
            Some(account) => Err(format!(
                "{name:?} can be an account or a domain (write {account}, or \"{name}.\" with a final dot for the domain)"
            )),
            None => Ok(whole),
        }
    }

    /// Whether the caller can know that an account exists. A trace of a domain must start while
    /// the store is unavailable, so an error counts as no.
    async fn exists(&self, account: &BareJid) -> bool {
        let is_permitted = self.caller.may(Target::Domain(account.domain().as_str()));
        let Some(system) = self.shared.system().filter(|_| is_permitted) else {
            return false;
        };

        system.options().foreign_home(account).is_some()
            || matches!(system.providers().exists(account).await, Ok(Some(_)))
    }
}

/// Refuses a query parameter that the handler does not read, because an ignored filter would give
/// a wrong answer. `add_names` adds the handler's parameters. Each route also takes `site`.
pub(super) fn check_query_names(
    request: &HttpRequest,
    add_names: fn(&mut Vec<String>),
) -> Result<(), ApiError> {
    let query = request.query_string();
    if query.is_empty() {
        return Ok(());
    }

    let mut known = Vec::new();
    add_names(&mut known);
    known.push("site".to_owned());

    let mut given = form_urlencoded::parse(query.as_bytes()).map(|(name, _)| name);
    match given.find(|name| !known.iter().any(|it| it == name)) {
        Some(name) => Err(ApiError::bad_request(format!(
            "{name:?} is not a query parameter of this request, which takes: {}",
            known.join(", ")
        ))),
        None => Ok(()),
    }
}

/// Why the body of a request is no `T`.
pub(super) fn mistake_in_body<T: DeserializeOwned>(request: &HttpRequest) -> Option<String> {
    let body = request.extensions().get::<Body>()?.0.clone();
    mistakes::read::<T>(body).err().map(|it| it.to_string())
}

/// Why the query of a request is no `T`.
pub(super) fn mistake_in_query<T: DeserializeOwned>(request: &HttpRequest) -> Option<String> {
    let pairs = form_urlencoded::parse(request.query_string().as_bytes());
    let query = serde_urlencoded::Deserializer::new(pairs);
    mistakes::read::<T>(query).err().map(|it| it.to_string())
}
