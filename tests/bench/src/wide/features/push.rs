//! Push notifications for offline accounts: through an app server, and by Web Push.

use data_encoding::BASE64URL_NOPAD;
use muster_testbed::client::{BlockingClient, attribute};
use openssl::bn::BigNumContext;
use openssl::ec::{EcGroup, EcKey, PointConversionForm};
use openssl::nid::Nid;
use serde_json::json;

use crate::wide::Feature;
use crate::wide::api::{Api, repeat};
use crate::wide::bench::Bench;
use crate::wide::client::Client;
use crate::wide::data::{User, chat};
use crate::wide::receiver::Receiver;
use crate::wide::server::{DOMAIN, Kind};

/// The messages that are sent before their notifications are read.
const WINDOW: usize = 50;

pub(super) const FEATURES: &[Feature] = &[Feature {
    name: "push",
    size: 50,
    unit: "accounts",
    runs_on: Kind::is_muster,
    run: push,
}];

fn push(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let [plain, phones, browsers] =
        ["plain", "phone", "browser"].map(|it| bench.addresses(it, size));
    let sender = bench.address("sender");
    let accounts = plain.iter().chain(&phones).chain(&browsers);
    bench.seed(accounts.chain([&sender]).map(User::new))?;
    let mut sender = bench.log_in(&sender)?;

    bench.time("a message to each, without", || {
        notify(&mut sender, &plain, || Ok(()))
    });
    through_app_server(bench, &mut sender, &phones)?;
    by_web_push(bench, &mut sender, &browsers)
}

/// The component is the app server (XEP-0357).
fn through_app_server(
    bench: &Bench<'_>,
    sender: &mut Client,
    phones: &[String],
) -> anyhow::Result<()> {
    let domain = format!("relay.{DOMAIN}");
    let (address, secret) = &bench.server.component;
    let mut app_server = bench.adopt(BlockingClient::connect_component(
        *address, &domain, secret,
    )?);

    let enable = format!("<enable xmlns='urn:xmpp:push:0' jid='{domain}' node='phone'/>");
    for phone in phones {
        bench.log_in(phone)?.set("", &enable)?;
    }

    bench.time("through an app server", || {
        notify(sender, phones, || {
            let request = app_server.expect("urn:xmpp:push:0")?;
            let [id, from] = ["id", "from"].map(|name| attribute(request.as_bytes(), name));
            app_server.send(&format!(
                "<iq type='result' id='{}' from='{domain}' to='{}'/>",
                id.unwrap_or_default(),
                from.unwrap_or_default()
            ))
        })
    });
    Ok(())
}

fn by_web_push(bench: &Bench<'_>, sender: &mut Client, browsers: &[String]) -> anyhow::Result<()> {
    let curve = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1)?;
    let vapid = String::from_utf8(EcKey::generate(&curve)?.private_key_to_pem()?)?;
    let public_key = EcKey::generate(&curve)?.public_key().to_bytes(
        &curve,
        PointConversionForm::UNCOMPRESSED,
        &mut *BigNumContext::new()?,
    )?;

    let api = Api::open(bench)?;
    let service = Receiver::start()?;
    let webpush = format!("domain.{DOMAIN}.push.webpush");
    let configure = |key: Option<&str>| {
        api.configure(json!({
            "federation.private_networks": key.and(Some(["127.0.0.1/32"])),
            format!("{webpush}.contact"): key.and(Some("mailto:admin@example.org")),
            format!("{webpush}.key"): key,
        }))
    };
    configure(Some(&vapid))?;

    bench.time("register browsers through the API", || {
        browsers.iter().try_for_each(|browser| {
            let device = json!({
                "service": "webpush", "endpoint": service.url() + browser,
                "p256dh": BASE64URL_NOPAD.encode(&public_key),
                "auth": BASE64URL_NOPAD.encode(&[1; 16]),
            });
            let path = format!("/accounts/{browser}/push");
            api.post(&path, device).map(drop)
        })
    });
    bench.time("by Web Push", || {
        notify(sender, browsers, || {
            service.next(bench.deadline()).map(drop)
        })
    });

    configure(None)
}

/// Sends a message to each account, and lets `receive` take each notification.
fn notify(
    sender: &mut Client,
    accounts: &[String],
    mut receive: impl FnMut() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    for window in accounts.chunks(WINDOW) {
        sender.send(&window.iter().map(|to| chat(to, 0)).collect::<String>())?;
        sender.ping()?;
        repeat(window.len(), &mut receive)?;
    }
    Ok(())
}
