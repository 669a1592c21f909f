//! HTTP File Upload (XEP-0363): a client asks where to upload a file, and gets the address that it
//! then sends to others.
//!
//! The session of an account has the quota of its user. The [`Host`] of the service has the
//! quotas of components.

pub mod domain_quota;

use std::collections::BTreeMap;

use minidom::Element;
use muster_proto::accounts::files;
use muster_proto::archive::next_id;
use muster_proto::datetime;
use muster_proto::disco::Info;
use muster_proto::form::{Field, Form, FormKind};
use muster_proto::hooks::{
    AddressKind, Cx, FEATURES, Feature, Handler, Hooks, IqAnswer, Responder, Spec, State,
};
use muster_proto::host::Host;
use muster_proto::machine::{Machine, Step, Timestamp, store_error};
use muster_proto::ns;
use muster_proto::rules;
use muster_proto::stanza::{Condition, IqType, Stanza, StanzaError};
use muster_proto::store::Codec;
use muster_proto::upload::{Upload, UploadRequest, UploadSlot, day};
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Serialize};

use super::disco;

/// Each slot counts at least as this fraction of the quota, which limits the index of the
/// files of an account.
const SLOTS_MAX: u64 = 100_000;

/// XEP-0363.
pub struct FileUpload;

/// The bytes of the slots of an account or a component: days since 1970, and the sum of each day.
/// Older days do not count.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadUsage(Vec<(u64, u64)>);

/// The part of an account's [`UploadUsage`] by which small files count for more than their size.
/// Invoices leave it out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct UploadPadding(UploadUsage);

/// The usage of each component, including slots whose write to the store is not complete.
#[derive(Clone, Debug, Default)]
struct ComponentUsage(BTreeMap<String, UploadUsage>);

/// The id of the newest slot of any component in the index of the domain.
#[derive(Clone, Debug, Default)]
struct LastComponentSlot(u64);

/// A slot was granted.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct UploadSlotGranted {
    /// The day.
    day: u64,
    bytes: u64,
    /// The first day whose files still exist.
    since: u64,
}

impl State for UploadUsage {
    type Change = UploadSlotGranted;
    const NAME: &'static str = "uploaded";
    const IS_RESTORED: bool = true;

    fn apply(&mut self, granted: UploadSlotGranted) {
        self.0.retain(|(day, _)| *day >= granted.since);
        match self.0.iter_mut().find(|(day, _)| *day == granted.day) {
            Some((_, sum)) => *sum += granted.bytes,
            None => self.0.push((granted.day, granted.bytes)),
        }
    }
}

impl State for UploadPadding {
    type Change = UploadSlotGranted;
    const NAME: &'static str = "upload-padding";
    const IS_RESTORED: bool = true;

    fn apply(&mut self, padding: UploadSlotGranted) {
        self.0.apply(padding);
    }
}

impl Feature for FileUpload {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0363", "1.2.0", "HTTP File Upload")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(
            AddressKind::Upload,
            &[ns::HTTP_UPLOAD, ns::UPLOAD_FOR_MESSAGES],
        );
        hooks.state::<UploadUsage>();
        hooks.state::<UploadPadding>();
        let answer = Handler {
            at_session: |cx, iq| for_account(cx, iq).into(),
            at_host: |cx, iq| for_component(cx, iq).into(),
        };
        hooks.host_iq(
            AddressKind::Upload,
            IqType::Get,
            ns::HTTP_UPLOAD,
            "request",
            answer,
        );
        let count = Handler {
            at_session: |_, _| IqAnswer::Error(Condition::Forbidden.into()),
            at_host: |cx, iq| domain_quota::count(cx, iq).into(),
        };
        hooks.host_iq(
            AddressKind::Host,
            IqType::Set,
            ns::INSPECTION,
            domain_quota::REQUEST,
            count,
        );
    }
}

/// The answer of the file service to disco#info (§3).
pub(crate) fn info(
    cx: &Cx<'_, '_, impl Responder>,
    iq: &Stanza,
    node: Option<&str>,
) -> Result<Element, StanzaError> {
    let Some(upload) = cx.step.options.upload.as_ref().filter(|_| node.is_none()) else {
        return Err(Condition::ItemNotFound.into());
    };
    let size = Field::text("max-file-size").value(upload.file_bytes_max.to_string());
    let form = Form::new(FormKind::Result, ns::HTTP_UPLOAD).field(size);
    let features = cx.step.features.announced(AddressKind::Upload);
    Ok(Info::new("store", "file", "Files")
        .with_features(features)
        .with_missing(rules::announced(disco::host_of(iq), cx.step.options))
        .with_form(form)
        .to_element(None))
}

fn forbidden() -> StanzaError {
    Condition::Forbidden.text("Only users of this server can send files.")
}

/// Answers a user of this server.
fn for_account(cx: &mut Cx<'_, '_>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    if cx.session.anonymous {
        return Err(forbidden());
    }
    let Some((slot, granted)) = grant_to_account(cx, iq)? else {
        return Ok(IqAnswer::Deferred);
    };
    let domain = cx.step.options.domain(cx.session.address.domain().as_str());
    if !domain.is_some_and(|domain| domain_quota::is_counted(&domain)) {
        save(cx, iq, slot, granted);
        return Ok(IqAnswer::Deferred);
    }
    domain_quota::charge(
        cx,
        iq.clone(),
        file_bytes(iq).unwrap_or(granted.bytes),
        |session, iq, step| {
            // The account may have got other slots meanwhile.
            let mut cx = Cx::of_account(session, step);
            let granted = grant_to_account(&mut cx, iq).map_err(|error| cx.step.refuse(iq, error));
            granted
                .ok()
                .flatten()
                .map(|(slot, granted)| save(&mut cx, iq, slot, granted))
                .is_some()
        },
    );
    Ok(IqAnswer::Deferred)
}

/// The size that a request announces.
fn file_bytes(iq: &Stanza) -> Option<u64> {
    let request = iq.child("request", ns::HTTP_UPLOAD)?;
    request.attr("size")?.parse().ok()
}

fn grant_to_account(
    cx: &mut Cx<'_, '_>,
    iq: &Stanza,
) -> Result<Option<(UploadSlot, UploadSlotGranted)>, StanzaError> {
    let upload = cx
        .step
        .options
        .upload
        .as_deref()
        .ok_or(Condition::ServiceUnavailable)?;
    grant(
        iq,
        upload,
        cx.session.features.get::<UploadUsage>(),
        upload.account_bytes_max,
        cx.step,
    )
}

/// Counts a slot for the account, and then answers with it.
fn save(cx: &mut Cx<'_, '_>, iq: &Stanza, slot: UploadSlot, granted: UploadSlotGranted) {
    let iq = iq.clone();
    let id = cx.session.next_upload(cx.step.creation_date());
    let writes = vec![files::record(&cx.session.address, id, &slot.location)];
    cx.save_with::<UploadUsage>(&granted, writes, move |session, saved, step| {
        if let Err(error) = saved {
            return step.refuse(&iq, error);
        }

        let bytes = granted.bytes - file_bytes(&iq).unwrap_or(granted.bytes);
        if bytes > 0 {
            let padding = UploadSlotGranted { bytes, ..granted };
            Cx::of_account(session, step).persist::<UploadPadding>(&padding);
        }
        step.route(iq.result(Some(&element(&slot))));
    });
}

/// Answers a component. It can invent addresses, so all of them share one quota.
fn for_component(cx: &mut Cx<'_, '_, Host>, iq: &Stanza) -> Result<IqAnswer, StanzaError> {
    let upload = cx
        .step
        .options
        .upload
        .clone()
        .ok_or(Condition::ServiceUnavailable)?;
    let component = iq
        .from
        .as_ref()
        .and_then(|from| cx.step.options.component(from.domain().as_str()));
    let field = format!(
        "{} {}",
        UploadUsage::NAME,
        component.ok_or_else(forbidden)?.name
    );
    let table = FEATURES.with(Codec::<UploadUsage>::JSON);
    let iq = iq.clone();
    cx.step.query(
        table.get(&cx.session.address, &field),
        move |host, reply, step| {
            let stored = match reply {
                Ok(stored) => stored.unwrap_or_default(),
                Err(error) => return step.refuse(&iq, store_error(&error)),
            };
            let usage = host
                .transient
                .value::<ComponentUsage>()
                .0
                .entry(field.clone())
                .or_insert(stored);
            let (slot, given) =
                match grant(&iq, &upload, Some(usage), upload.component_bytes_max, step) {
                    Ok(Some(granted)) => granted,
                    Ok(None) => return,
                    Err(error) => return step.refuse(&iq, error),
                };
            usage.apply(given);
            let mut writes = vec![table.set(&host.address, &field, usage)];
            if let Some((domain, _)) = step.options.domains.find(host.address.domain().as_str()) {
                let last = host.transient.value::<LastComponentSlot>();
                last.0 = next_id(last.0, step.creation_date());
                writes.push(files::record(&domain.name, last.0, &slot.location));
            }
            step.store(writes, move |_, reply, step| match reply {
                Ok(_) => step.route(iq.result(Some(&element(&slot)))),
                Err(error) => step.refuse(&iq, error),
            });
        },
    );
    Ok(IqAnswer::Deferred)
}

/// Makes a slot, which the caller must count (§4). `None`: the request exceeds a limit, and its
/// sender has got the error.
fn grant(
    iq: &Stanza,
    upload: &Upload,
    usage: Option<&UploadUsage>,
    quota: u64,
    step: &mut Step<'_, impl Machine>,
) -> Result<Option<(UploadSlot, UploadSlotGranted)>, StanzaError> {
    let request = iq
        .child("request", ns::HTTP_UPLOAD)
        .ok_or(Condition::BadRequest)?;
    let bytes = file_bytes(iq).filter(|bytes| *bytes > 0);
    let (Some(name), Some(bytes), Some(from)) = (request.attr("filename"), bytes, &iq.from) else {
        return Err(Condition::BadRequest.text("The request must name a file and its size."));
    };
    // A file for another purpose would need another retention time (§5).
    if request
        .children()
        .any(|child| child.ns() == ns::UPLOAD_PURPOSE && child.name() != "message")
    {
        let text = "This server keeps files for messages only.";
        return Err(Condition::FeatureNotImplemented.text(text));
    }
    let today = day(step.date);
    let since = today.saturating_sub(upload.days_max);
    let granted = UploadSlotGranted {
        day: today,
        bytes: bytes.max(upload.account_bytes_max / SLOTS_MAX),
        since,
    };
    let refusal = if bytes > upload.file_bytes_max {
        Some(too_large(upload.file_bytes_max))
    } else {
        usage
            .and_then(|usage| retry_time(usage, &granted, quota, upload.days_max))
            .map(|retry_at| quota_exceeded(quota, upload.days_max, retry_at))
    };
    if let Some((error, detail)) = refusal {
        if let Some(answer) = iq.error_with(&error.to_element().child(detail)) {
            step.route(answer);
        }
        return Ok(None);
    }

    let bucket = upload.bucket.as_ref();
    if bucket.is_some_and(|it| it.key_time_left(step.date).is_zero()) {
        let text = "The server cannot reach its files. Please try again later.";
        return Err(Condition::ResourceConstraint.text(text));
    }

    let media_type = request
        .attr("content-type")
        .filter(|kind| !kind.is_empty())
        .map(ToOwned::to_owned);
    let is_component = step.options.component(from.domain().as_str()).is_some();
    let account = (!is_component).then(|| from.to_bare());
    let unique = format!("{from}\n{}\n{}", step.date.0, step.random);
    Ok(Some((
        upload.slot_of_day(
            day(step.creation_date()),
            name,
            &UploadRequest {
                bytes,
                media_type,
                account,
            },
            &unique,
            step.date,
        ),
        granted,
    )))
}

fn element(slot: &UploadSlot) -> Element {
    let url = |name: &'static str, url: &str| el(name, ns::HTTP_UPLOAD).with("url", url);
    el("slot", ns::HTTP_UPLOAD)
        .child(url("put", &slot.put))
        .child(url("get", &slot.get))
}

/// The time at which the slot fits into the quota. `None`: it fits now.
fn retry_time(
    usage: &UploadUsage,
    slot: &UploadSlotGranted,
    quota: u64,
    days_max: u64,
) -> Option<Timestamp> {
    let mut days: Vec<_> = usage
        .0
        .iter()
        .filter(|(day, _)| *day >= slot.since)
        .collect();
    days.sort_unstable();
    let mut sum = days
        .iter()
        .map(|(_, sum)| sum)
        .sum::<u64>()
        .saturating_add(slot.bytes);
    let mut retry_at = None;
    for (day, bytes) in days {
        if sum <= quota {
            break;
        }
        sum -= bytes;
        retry_at = Some(Timestamp((day + days_max + 1) * 86_400_000));
    }
    retry_at
}

/// §6: the client learns the limit.
fn too_large(bytes_max: u64) -> (StanzaError, Element) {
    let text = format!(
        "This file is too large. The server takes files of up to {}.",
        size(bytes_max)
    );
    let limit = el("max-file-size", ns::HTTP_UPLOAD).text_of(bytes_max.to_string());
    (
        Condition::NotAcceptable.text(text),
        el("file-too-large", ns::HTTP_UPLOAD).child(limit),
    )
}

/// §6: the client learns when to try again.
fn quota_exceeded(quota: u64, days_max: u64, retry_at: Timestamp) -> (StanzaError, Element) {
    let text = format!(
        "You have sent too many files. You can send {} in {days_max} days.",
        size(quota)
    );
    let retry = el("retry", ns::HTTP_UPLOAD).with("stamp", datetime::stamp(retry_at));
    (Condition::ResourceConstraint.text(text), retry)
}

/// A number of bytes as text for users.
fn size(bytes: u64) -> String {
    match bytes {
        0..10_000 => format!("{bytes} bytes"),
        10_000..10_000_000 => format!("{} kB", bytes / 1_000),
        _ => format!("{} MB", bytes / 1_000_000),
    }
}

#[cfg(test)]
mod tests;
