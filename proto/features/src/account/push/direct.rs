//! Registrations without an app server: the node sends to APNs, FCM or Web Push.
//!
//! Such a registration names the user's own domain as its app server. Its options are
//! those of MongooseIM.

use std::net::{IpAddr, Ipv4Addr};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jid::BareJid;
use minidom::Element;
use muster_proto::form::{Field, FieldKind, Form, FormKind};
use muster_proto::hooks::Cx;
use muster_proto::options::{Domain, Options};
use muster_proto::push::{Device, DirectPush, Service, Urgency, provider};
use muster_proto::stanza::{Condition, StanzaError};
use serde_json::{Map, Value, json};

use super::content::{ContentKind, PushContent};
use super::{Alert, encrypted};

/// The type of the form in the service discovery of a domain (XEP-0128).
const FORM_TYPE: &str = "muster:push:0";
/// Larger data loses its sender and its text. APNs gets both twice, and takes 4,096 bytes.
const DATA_BYTES_MAX: usize = 1_900;

/// The services of a domain, and the key that a browser needs in order to subscribe.
pub(super) fn disco_form(domain: &Domain) -> Option<Form> {
    let names = domain.push.iter().map(|provider| provider.service.name());
    let services = Field::new(FieldKind::ListMulti, "services").values(names);
    let web = domain
        .push
        .iter()
        .filter(|provider| provider.service == Service::WebPush);
    let keys = web.map(|provider| Field::text("vapid_public_key").value(&provider.key_id));
    (!domain.push.is_empty()).then(|| {
        keys.fold(
            Form::new(FormKind::Result, FORM_TYPE).field(services),
            Form::field,
        )
    })
}

/// Reads the options of `<enable/>`.
///
/// # Errors
/// `forbidden` for a guest, `feature-not-implemented` for a service without settings, and
/// `bad-request` for an invalid field.
pub(super) fn parse(cx: &Cx<'_, '_>, enable: &Element) -> Result<Device, StanzaError> {
    if cx.session.anonymous {
        return Err(Condition::Forbidden.text("These notifications need an account."));
    }
    let form = Form::inside(enable)?.unwrap_or_else(|| Form::new(FormKind::Submit, FORM_TYPE));
    let service: Service = serde_json::from_value(json!(form.value("service")))
        .map_err(|_| invalid("service", "apns, fcm or webpush"))?;
    let provider = provider(
        cx.step.options,
        cx.session.address.domain().as_str(),
        service,
    )
    .ok_or_else(|| {
        Condition::FeatureNotImplemented.text(format!(
            "This domain lacks the settings push.{}.",
            service.name()
        ))
    })?;
    // A browser ends a subscription whose notifications the page does not show.
    let takes_background = form
        .boolean("background")?
        .unwrap_or(service != Service::WebPush);
    let mut device = Device {
        service,
        takes_background,
        ..Device::default()
    };
    if service == Service::WebPush {
        let endpoint = form
            .value("endpoint")
            .filter(|url| is_endpoint(url, cx.step.options));
        device.token = endpoint
            .ok_or_else(|| invalid("endpoint", "a public https URL"))?
            .to_owned();
        device.keys = Some([key(&form, "p256dh", 65)?, key(&form, "auth", 16)?]);
        return Ok(device);
    }
    device.token = token(&form, "device_id")?;
    if service == Service::Apns {
        device.voip_token = form
            .filled("voip_device_id")
            .map(|_| token(&form, "voip_device_id"))
            .transpose()?;
        device.registered = Some(cx.step.date);
        device.topic = form.filled("topic").map(str::to_owned);
        if device
            .topic
            .as_ref()
            .is_some_and(|topic| !provider.topics.contains(topic))
        {
            return Err(invalid("topic", "listed in the setting push.apns.topics"));
        }
        device.is_sandbox = match form.filled("mode") {
            None | Some("prod") => false,
            Some("dev") => true,
            Some(_) => return Err(invalid("mode", "prod or dev")),
        };
    }
    Ok(device)
}

fn invalid(field: &str, expected: &str) -> StanzaError {
    Condition::BadRequest.text(format!("The field {field} must be {expected}."))
}

/// A device token. It can become a part of a URL.
fn token(form: &Form, field: &str) -> Result<String, StanzaError> {
    let is_plain = |token: &&str| {
        token
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_:".contains(&byte))
    };
    form.filled(field)
        .filter(is_plain)
        .map(str::to_owned)
        .ok_or_else(|| invalid(field, "a device token"))
}

/// A key with this number of bytes, in base64url. Apps use either alphabet of base64.
fn key(form: &Form, field: &str, bytes: usize) -> Result<String, StanzaError> {
    let text = form
        .value(field)
        .unwrap_or_default()
        .trim_end_matches('=')
        .replace('+', "-")
        .replace('/', "_");
    let fits = URL_SAFE_NO_PAD
        .decode(&text)
        .is_ok_and(|key| key.len() == bytes);
    fits.then_some(text)
        .ok_or_else(|| invalid(field, &format!("{bytes} bytes in base64url")))
}

/// Finds the mistakes that need no DNS. The node checks the addresses of the host
/// for each connection.
fn is_endpoint(url: &str, options: &Options) -> bool {
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    let authority = rest.split(['/', '?']).next().unwrap_or_default();
    let host = authority
        .rsplit_once(':')
        .filter(|(_, port)| !port.ends_with(']'))
        .map_or(authority, |it| it.0);
    let address: Option<IpAddr> = if host == "localhost" {
        Some(Ipv4Addr::LOCALHOST.into())
    } else {
        host.trim_matches(['[', ']']).parse().ok()
    };
    (scheme == "https" || scheme == "http" && address.is_some_and(|address| address.is_loopback()))
        && address.is_none_or(|address| options.federation.rules().allows_address(address))
        && !(host.is_empty() || authority.contains('@'))
        && url
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b'\\')
}

/// A notification that still lacks the unread count.
pub(super) struct Draft {
    id: String,
    account: BareJid,
    device: Device,
    content: PushContent,
    /// The values of the stanza for a template, if one applies.
    values: Option<Map<String, Value>>,
    pub(super) urgency: Urgency,
    /// See [`DirectPush::is_collapsible`].
    pub(super) is_collapsible: bool,
}

impl Draft {
    /// The notification for `messages` new stanzas.
    pub(super) fn new(
        cx: &Cx<'_, '_>,
        id: String,
        device: Device,
        shown: Option<&Alert>,
        messages: u32,
    ) -> Self {
        let account = cx.session.address.clone();
        let mut content = shown
            .and_then(|alert| encrypted::content(alert, messages, cx.step.now))
            .unwrap_or_else(|| PushContent {
                kind: if messages > 0 {
                    ContentKind::Chat
                } else {
                    ContentKind::Update
                },
                ..PushContent::default()
            });
        content.account = Some(account.clone());

        let has_content = provider(cx.step.options, account.domain().as_str(), device.service)
            .is_some_and(|it| it.has_content);
        if !has_content || content.to_json().to_string().len() > DATA_BYTES_MAX {
            content.conceal();
        }
        content.missed_call = shown
            .and_then(|alert| alert.missed_call(cx.step.now))
            .map(str::to_owned);

        let urgency = match messages {
            0 => Urgency::Background,
            _ if content.kind == ContentKind::Call => Urgency::Call,
            _ => Urgency::Alert,
        };
        let values = shown
            .filter(|_| urgency != Urgency::Background)
            .and_then(|alert| alert.details.as_ref())
            .map(|it| it.template_values(cx.session, has_content, urgency == Urgency::Call));
        Self {
            id,
            account,
            device,
            content,
            values,
            urgency,
            is_collapsible: false,
        }
    }

    /// The notification with the number of all unread messages, if that is known.
    pub(super) fn finish(mut self, unread: Option<u32>) -> DirectPush {
        self.content.unread = unread;
        let data = self.content.to_json();
        let template_values = self.values.map(|values| {
            self.content.conceal();
            let mut all = self.content.to_json();
            for (name, value) in values {
                all[name] = value;
            }
            all
        });

        DirectPush {
            id: self.id,
            account: self.account,
            device: self.device,
            urgency: self.urgency,
            is_collapsible: self.is_collapsible,
            data,
            template_values,
        }
    }
}
