//! HTTP File Upload (XEP-0363): a client asks where to upload a file, and gets the address that it then sends to others.

use std::sync::Arc;

use minidom::Element;
use muster_proto::accounts::files;
use muster_proto::datetime;
use muster_proto::disco::Info;
use muster_proto::form::{Field, Form, FormKind};
use muster_proto::handler;
use muster_proto::hooks::{AddressKind, Answer, Cx, Feature, Hooks, Responder, Spec, State};
use muster_proto::machine::Timestamp;
use muster_proto::ns;
use muster_proto::stanza::{Condition, IqType, Stanza, StanzaError};
use muster_proto::upload::{Slot, Upload, UploadRequest, day};
use muster_proto::xml::{Build, el};
use serde::{Deserialize, Serialize};

/// Each slot counts at least as this fraction of the quota, which limits the index of the files of an account.
const SLOTS_MAX: u64 = 100_000;

/// XEP-0363.
pub struct FileUpload;

/// How many bytes the account has asked slots for: days since 1970, and the sum of each day. Older days do not count any more.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadUsage(Vec<(u64, u64)>);

/// A slot was given.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct SlotGranted {
    /// The day.
    day: u64,
    bytes: u64,
    /// The first day whose files still exist.
    since: u64,
}

impl State for UploadUsage {
    type Change = SlotGranted;
    const NAME: &'static str = "uploaded";

    fn apply(&mut self, given: SlotGranted) {
        self.0.retain(|(day, _)| *day >= given.since);
        match self.0.iter_mut().find(|(day, _)| *day == given.day) {
            Some((_, sum)) => *sum += given.bytes,
            None => self.0.push((given.day, given.bytes)),
        }
    }
}

impl Feature for FileUpload {
    fn spec(&self) -> Spec {
        Spec::xep("XEP-0363", "1.2.0", "HTTP File Upload")
    }

    fn register(&self, hooks: &mut Hooks) {
        hooks.announce(AddressKind::Upload, &[ns::HTTP_UPLOAD, ns::UPLOAD_FOR_MESSAGES]);
        hooks.state::<UploadUsage>();
        let answer = handler!(|cx, iq| request(cx, iq).into());
        hooks.host_iq(AddressKind::Upload, IqType::Get, ns::HTTP_UPLOAD, "request", answer);
    }
}

/// The answer of the file service to disco#info (§3).
pub(crate) fn info(cx: &Cx<'_, '_, impl Responder>, node: Option<&str>) -> Result<Element, StanzaError> {
    let Some(upload) = cx.env.options.upload.as_ref().filter(|_| node.is_none()) else {
        return Err(Condition::ItemNotFound.into());
    };
    let size = Field::text("max-file-size").value(upload.file_bytes_max.to_string());
    let form = Form::new(FormKind::Result, ns::HTTP_UPLOAD).field(size);
    let features = cx.env.features.announced(AddressKind::Upload);
    Ok(Info::new("store", "file", "Files").with(features).form(form).to_element(None))
}

/// §4.
fn request(cx: &mut Cx<'_, '_, impl Responder>, iq: &Stanza) -> Result<Answer, StanzaError> {
    let upload = cx.env.options.upload.clone().ok_or(Condition::ServiceUnavailable)?;
    let Some(cx) = &mut cx.as_account().filter(|cx| !cx.session.anonymous) else {
        return Err(Condition::Forbidden.text("Only users of this server can send files."));
    };
    let request = iq.child("request", ns::HTTP_UPLOAD).ok_or(Condition::BadRequest)?;
    let bytes = request.attr("size").and_then(|size| size.parse::<u64>().ok()).filter(|bytes| *bytes > 0);
    let (Some(name), Some(bytes)) = (request.attr("filename"), bytes) else {
        return Err(Condition::BadRequest.text("The request must name a file and its size."));
    };
    // A file for another purpose would have to live longer, or less long, than the others (§5).
    if request.children().any(|child| child.ns() == ns::UPLOAD_PURPOSE && child.name() != "message") {
        let text = "This server keeps files for messages only.";
        return Err(Condition::FeatureNotImplemented.text(text));
    }
    if bytes > upload.file_bytes_max {
        return Ok(refuse(cx, iq, too_large(upload.file_bytes_max)));
    }
    let counted = bytes.max(upload.account_bytes_max / SLOTS_MAX);
    if let Some(again) = wait_for_space(cx, &upload, counted) {
        return Ok(refuse(cx, iq, no_space(&upload, again)));
    }
    let media_type = request.attr("content-type").filter(|kind| !kind.is_empty()).map(ToOwned::to_owned);
    let unique = format!("{}\n{}\n{}", cx.session.address, cx.env.now.0, cx.env.random);
    let slot = upload.slot(name, &UploadRequest { bytes, media_type }, &unique, cx.env.now);
    let today = day(cx.env.now);
    let given = SlotGranted { day: today, bytes: counted, since: today.saturating_sub(upload.days_max) };
    let iq = iq.clone();
    let id = cx.session.next_event(cx.env.now);
    let writes = files::record(&cx.session.address, id, &slot.place, given.since);
    cx.save_with::<UploadUsage>(&given, writes, move |_, saved, _, out| match saved {
        Ok(()) => out.route(iq.result(Some(&element(&slot)))),
        Err(error) => out.refuse(&iq, error),
    });
    Ok(Answer::Later)
}

fn element(slot: &Slot) -> Element {
    let url = |name: &'static str, url: &str| el(name, ns::HTTP_UPLOAD).with("url", url);
    el("slot", ns::HTTP_UPLOAD).child(url("put", &slot.put)).child(url("get", &slot.get))
}

/// When the account may upload so many bytes, if it may not now.
fn wait_for_space(cx: &Cx<'_, '_>, upload: &Arc<Upload>, bytes: u64) -> Option<Timestamp> {
    let uploaded = cx.session.features.get::<UploadUsage>()?;
    let first = day(cx.env.now).saturating_sub(upload.days_max);
    let mut days: Vec<_> = uploaded.0.iter().filter(|(day, _)| *day >= first).collect();
    days.sort_unstable();
    let mut sum = days.iter().map(|(_, sum)| sum).sum::<u64>().saturating_add(bytes);
    let mut again = None;
    for (day, bytes) in days {
        if sum <= upload.account_bytes_max {
            break;
        }
        sum -= bytes;
        again = Some(Timestamp((day + upload.days_max + 1) * 86_400_000));
    }
    again
}

/// Answers with an error that says more than a condition.
fn refuse(cx: &mut Cx<'_, '_>, iq: &Stanza, (error, detail): (StanzaError, Element)) -> Answer {
    if let Some(answer) = iq.error_with(&error.to_element().child(detail)) {
        cx.out.route(answer);
    }
    Answer::Later
}

/// §6: the client learns the limit.
fn too_large(bytes_max: u64) -> (StanzaError, Element) {
    let text = format!("This file is too large. The server takes files of up to {}.", size(bytes_max));
    let limit = el("max-file-size", ns::HTTP_UPLOAD).text_of(bytes_max.to_string());
    (Condition::NotAcceptable.text(text), el("file-too-large", ns::HTTP_UPLOAD).child(limit))
}

/// §6: the client learns when to try again.
fn no_space(upload: &Upload, again: Timestamp) -> (StanzaError, Element) {
    let most = size(upload.account_bytes_max);
    let text = format!("You have sent too many files. You can send {most} in {} days.", upload.days_max);
    let retry = el("retry", ns::HTTP_UPLOAD).with("stamp", datetime::stamp(again));
    (Condition::ResourceConstraint.text(text), retry)
}

/// A number of bytes for people.
fn size(bytes: u64) -> String {
    match bytes {
        0..10_000 => format!("{bytes} bytes"),
        10_000..10_000_000 => format!("{} kB", bytes / 1_000),
        _ => format!("{} MB", bytes / 1_000_000),
    }
}

#[cfg(test)]
mod tests;
