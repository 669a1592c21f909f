//! The listings of a bucket ("ListObjectsV2" and "ListObjectVersions" in the API reference of
//! Amazon S3).

use std::io;

use minidom::{Element, NSChoice};
use muster_proto::uri::decode;

use super::BucketClient;
use super::bucket::has_code;

/// The size of one page of a listing, in bytes.
const PAGE_BYTES_MAX: u64 = 4_000_000;

/// One kind of listing.
pub(super) struct Listing {
    /// The field of the query that selects it.
    selector: (&'static str, &'static str),
    /// The root element of a page.
    root: &'static str,
    /// Each field of the query that selects the next page, and the element that has its value.
    markers: &'static [(&'static str, &'static str)],
    /// The permission that the key needs.
    permission: &'static str,
}

pub(super) const OBJECTS: Listing = Listing {
    selector: ("list-type", "2"),
    root: "ListBucketResult",
    markers: &[("continuation-token", "NextContinuationToken")],
    permission: "s3:ListBucket",
};

const VERSIONS: Listing = Listing {
    selector: ("versions", ""),
    root: "ListVersionsResult",
    markers: &[
        ("key-marker", "NextKeyMarker"),
        ("version-id-marker", "NextVersionIdMarker"),
    ],
    permission: "s3:ListBucketVersions",
};

/// The ids of all versions of an object. Its delete markers come last, so that an interrupted
/// deletion leaves the object hidden.
pub(super) fn versions(client: &BucketClient, path: &str) -> io::Result<Vec<String>> {
    let mut entries = Vec::new();
    VERSIONS.for_each(client, &decode(path).unwrap_or_default(), |rest, entry| {
        if rest.is_empty() {
            entries.push((entry.name() == "DeleteMarker", text(entry, "VersionId")));
        }
        Ok(())
    })?;

    entries.sort_unstable();
    Ok(entries.into_iter().map(|(_, id)| id).collect())
}

impl Listing {
    /// Visits each entry whose key begins with `prefix`, together with the rest of its key.
    pub(super) fn for_each(
        &self,
        client: &BucketClient,
        prefix: &str,
        mut visit: impl FnMut(&str, &Element) -> io::Result<()>,
    ) -> io::Result<()> {
        let (client, prefix, mut page) = self.first_page(client.clone(), prefix.to_owned())?;
        let mut position = Vec::new();

        loop {
            for entry in page.children() {
                if let Some(rest) = text(entry, "Key").strip_prefix(&prefix) {
                    visit(rest, entry)?;
                }
            }
            // A page without entries does not end the listing.
            if text(&page, "IsTruncated") != "true" {
                return Ok(());
            }

            let markers = self.markers.iter();
            let markers = markers.map(|(field, name)| (*field, text(&page, name)));
            let next = Vec::from_iter(markers.filter(|(_, value)| !value.is_empty()));
            if next.is_empty() || next == position {
                return Err(io::Error::other("the listing of the bucket has no end"));
            }
            position = next;
            page = self.page(&client, &prefix, &position)?;
        }
    }

    /// The URL can name a folder, but only the bucket itself has a listing. So this also returns
    /// the client and the prefix for the further pages.
    fn first_page(
        &self,
        mut client: BucketClient,
        mut prefix: String,
    ) -> io::Result<(BucketClient, String, Element)> {
        let mut first_error = None;
        loop {
            let error = match self.page(&client, &prefix, &[]) {
                Ok(page) => return Ok((client, prefix, page)),
                Err(error) => first_error.take().unwrap_or(error),
            };

            let folder = client.bucket.url.path().trim_end_matches('/').to_owned();
            let Some((parent, name)) = folder.rsplit_once('/') else {
                return Err(error);
            };
            prefix = format!("{}/{prefix}", decode(name).unwrap_or_default());
            client.bucket.url.set_path(parent);
            first_error = Some(error).filter(|it| !has_code(it, "NoSuchKey"));
        }
    }

    fn page(
        &self,
        client: &BucketClient,
        prefix: &str,
        position: &[(&str, String)],
    ) -> io::Result<Element> {
        let mut query = vec![self.selector, ("prefix", prefix)];
        query.extend(position.iter().map(|(field, value)| (*field, &**value)));

        let answer = client.read("", &query, PAGE_BYTES_MAX).map_err(|error| {
            if has_code(&error, "AccessDenied") {
                io::Error::other(format!("the listing needs {}: {error}", self.permission))
            } else {
                error
            }
        })?;
        let page = answer.parse::<Element>().ok();
        page.filter(|it| it.name() == self.root)
            .ok_or_else(|| io::Error::other("the answer of the bucket is no listing"))
    }
}

fn text(parent: &Element, name: &str) -> String {
    let child = parent.get_child(name, NSChoice::Any);
    child.map(Element::text).unwrap_or_default()
}
