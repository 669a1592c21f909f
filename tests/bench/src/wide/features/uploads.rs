//! Uploads and downloads over HTTPS (XEP-0363).

use anyhow::{Context, ensure};
use muster_xml::framer::attribute;

use crate::wide::Feature;
use crate::wide::bench::Bench;
use crate::wide::data::random_bytes;
use crate::wide::server::{Kind, UPLOAD};

pub(super) const FEATURES: &[Feature] = &[
    Feature {
        name: "upload",
        size: 5000,
        unit: "kB",
        runs_on: Kind::any,
        run: |bench, size| files(bench, 1, size * 1000),
    },
    Feature {
        name: "upload-pictures",
        size: 10,
        unit: "files of 100 kB",
        runs_on: Kind::any,
        run: |bench, size| files(bench, size, 100_000),
    },
];

/// Each transfer has its own connection.
fn files(bench: &Bench<'_>, count: usize, bytes: usize) -> anyhow::Result<()> {
    let mut client = bench.clients("owner", 1)?.remove(0);
    let content = random_bytes(bytes);
    let request = format!(
        "<request xmlns='urn:xmpp:http:upload:0' filename='file.bin' size='{bytes}' \
         content-type='application/octet-stream'/>"
    );
    let http = bench.http();

    let mut urls = Vec::new();
    bench.time("upload", || {
        for _ in 0..count {
            let slot = client.get(UPLOAD, &request)?;
            let mut put = http.put(url(&slot, "<put ")?).header("connection", "close");
            for header in slot.split("<header ").skip(1) {
                let name = header.split('\'').nth(1).context("a header has no name")?;
                put = put.header(name, header.split(['>', '<']).nth(1).unwrap_or_default());
            }
            put.content_type("application/octet-stream")
                .send(&content[..])?;
            urls.push(url(&slot, "<get ")?);
        }
        Ok(())
    });

    bench.time("download", || {
        ensure!(urls.len() == count, "the upload has failed");
        for url in &urls {
            let mut answer = http.get(url).header("connection", "close").call()?;
            let file = answer.body_mut().with_config().read_to_vec()?;
            ensure!(file == content, "the file has changed");
        }
        Ok(())
    });
    Ok(())
}

fn url(slot: &str, tag: &str) -> anyhow::Result<String> {
    let element = slot.find(tag).map(|at| &slot[at..]);
    let url = element.and_then(|element| attribute(element.as_bytes(), "url"));
    Ok(url.context("the slot has no URL")?.replace("&amp;", "&"))
}
