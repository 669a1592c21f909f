//! File uploads (XEP-0363): the URLs of files, and the permission to upload them.
//!
//! The address of a file names the day of its upload slot, an unpredictable id, and the file. The
//! address for the upload also carries the agreed length and type and the account, with a
//! signature. So every node can take an upload, and no node remembers upload slots.

mod bucket;
#[cfg(test)]
mod tests;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use jid::BareJid;
use subtle::ConstantTimeEq;

use crate::base::secret::LiveSecret;
use crate::base::time::Timestamp;
use crate::base::uri::{decode, encode};
use crate::model::sasl::Hash;

pub use bucket::{AccessKey, Bucket};

crate::store::table! {
    /// The paths of upload slots. The removal of the account moves them to the queue. A domain has
    /// the slots of components, and the imported files without an account.
    pub UPLOADS: Log<String> = "uploads", Codec::TEXT,
    owner: Account, removal: Keep, moved: No, readers: None, damaged: Skip;
}

/// Seconds from the request for a slot to the start of the upload. XEP-0363 §9
/// recommends about 300.
const SLOT_SECONDS: u64 = 300;
/// Bytes of a random id: 24 characters.
const ID_BYTES: usize = 18;
/// Bytes of the longest file name. A file system takes 255, the id included.
const NAME_BYTES_MAX: usize = 200;
/// Bytes of the longest file extension that stays when a name is truncated, the dot included.
const EXTENSION_BYTES_MAX: usize = 16;
const MS_PER_DAY: u64 = 86_400_000;
/// The day of all imported files. It lies in the far future, so they do not expire.
pub const IMPORTED_DAY: u64 = 99_999;

/// Types that a browser may show by itself, because they carry no script. A browser saves files
/// of any other type.
const MEDIA: [(&str, &str); 19] = [
    ("jpg", "image/jpeg"),
    ("jpeg", "image/jpeg"),
    ("png", "image/png"),
    ("gif", "image/gif"),
    ("webp", "image/webp"),
    ("avif", "image/avif"),
    ("heic", "image/heic"),
    ("m4a", "audio/mp4"),
    ("mp3", "audio/mpeg"),
    ("ogg", "audio/ogg"),
    ("oga", "audio/ogg"),
    ("opus", "audio/ogg"),
    ("flac", "audio/flac"),
    ("wav", "audio/wav"),
    ("aac", "audio/aac"),
    ("mp4", "video/mp4"),
    ("webm", "video/webm"),
    ("mov", "video/quicktime"),
    ("ogv", "video/ogg"),
];

/// The settings of file uploads: storage and quotas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upload {
    /// The start of each file's address, without a slash at the end.
    pub url: String,
    /// Signs slots. All nodes have the same secret.
    pub secret: LiveSecret<[u8; 32]>,
    /// Bytes of the largest file.
    pub file_bytes_max: u64,
    /// Bytes that one account may upload in `days_max` days.
    pub account_bytes_max: u64,
    /// Bytes that all addresses of one component together may upload in `days_max` days.
    pub component_bytes_max: u64,
    /// Days that the server keeps a file.
    pub days_max: u64,
    /// The store that has the files. `None`: the nodes have them.
    pub bucket: Option<Bucket>,
}

/// The file that a client wants to upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UploadRequest {
    /// Its length in bytes.
    pub bytes: u64,
    /// Its type, if the client has named one.
    pub media_type: Option<String>,
    /// The account that must still be enabled at the upload. `None`: no account has asked.
    pub account: Option<BareJid>,
}

/// The location of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileLocation {
    /// Days from 1970 to its slot.
    day: u64,
    id: String,
    name: String,
}

/// The two addresses of a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UploadSlot {
    /// The URL for the upload.
    pub put: String,
    /// The URL for downloads.
    pub get: String,
    /// The file.
    pub location: FileLocation,
}

impl Upload {
    /// Makes a slot of the day of `now`. `unique` differs between any two slots.
    pub fn slot(
        &self,
        name: &str,
        request: &UploadRequest,
        unique: &str,
        now: Timestamp,
    ) -> UploadSlot {
        self.slot_of_day(day(now), name, request, unique, now)
    }

    /// As [`Self::slot`], for a file whose age counts from this day.
    pub fn slot_of_day(
        &self,
        day: u64,
        name: &str,
        request: &UploadRequest,
        unique: &str,
        now: Timestamp,
    ) -> UploadSlot {
        let mut id = Hash::Sha256.hmac(&self.secret.current(), format!("id\n{unique}").as_bytes());
        id.truncate(ID_BYTES);
        let name = file_name(name, request.media_type.as_deref());
        let location = FileLocation {
            day,
            id: URL_SAFE_NO_PAD.encode(id),
            name,
        };
        let get = format!("{}/{}", self.url, location.path());
        let put = match &self.bucket {
            Some(bucket) => bucket.upload_url(&location, request, SLOT_SECONDS, now),
            None => format!(
                "{get}?{}",
                self.signed_query(&location, request, now.0 / 1_000 + SLOT_SECONDS)
            ),
        };
        UploadSlot { put, get, location }
    }

    /// The upload that the server has agreed to, from the query of the upload's address. `None`:
    /// the signature is invalid, or the slot has expired.
    pub fn verify_slot(
        &self,
        location: &FileLocation,
        query: &str,
        now: Timestamp,
    ) -> Option<UploadRequest> {
        let field = |name: &str| {
            let mut fields = query.split('&').filter_map(|field| field.split_once('='));
            fields
                .find(|(key, _)| *key == name)
                .and_then(|(_, value)| decode(value))
        };
        let until: u64 = field("until")?.parse().ok()?;
        let media_type = field("type").filter(|media_type| !media_type.is_empty());
        let request = UploadRequest {
            bytes: field("bytes")?.parse().ok()?,
            media_type,
            account: field("account").map(|it| it.parse()).transpose().ok()?,
        };
        let presented = field("signature")?;
        let is_signed = self.secret.accepted().iter().any(|key| {
            Self::signature(key, location, &request, until)
                .as_bytes()
                .ct_eq(presented.as_bytes())
                .into()
        });
        (is_signed && now.0 / 1_000 <= until).then_some(request)
    }

    /// The query of an address for an upload.
    fn signed_query(&self, location: &FileLocation, request: &UploadRequest, until: u64) -> String {
        let media_type = request
            .media_type
            .as_deref()
            .map(encode)
            .unwrap_or_default();
        let signature = Self::signature(&self.secret.current(), location, request, until);
        let account = request.account.as_ref();
        let account = account.map(|it| format!("&account={}", encode(it.as_str())));
        format!(
            "bytes={}&type={media_type}&until={until}{}&signature={signature}",
            request.bytes,
            account.unwrap_or_default()
        )
    }

    fn signature(
        key: &[u8],
        location: &FileLocation,
        request: &UploadRequest,
        until: u64,
    ) -> String {
        let media_type = request.media_type.as_deref().unwrap_or_default();
        // The type is last, because only it can contain a line break.
        let account = request.account.as_ref().map(|it| format!(" {it}"));
        let terms = format!(
            "put{}\n{}\n{}\n{until}\n{media_type}",
            account.unwrap_or_default(),
            location.path(),
            request.bytes
        );
        URL_SAFE_NO_PAD.encode(Hash::Sha256.hmac(key, terms.as_bytes()))
    }

    /// Whether the server does not keep files of that day any more.
    pub fn is_expired(&self, day_of_slot: u64, now: Timestamp) -> bool {
        day_of_slot + self.days_max < day(now)
    }
}

impl FileLocation {
    /// Reads the parts of an address; `None` if no slot has such an address.
    pub fn new(day: &str, id: &str, name: &str) -> Option<Self> {
        let is_id = URL_SAFE_NO_PAD
            .decode(id)
            .is_ok_and(|id| id.len() == ID_BYTES);
        let day = day
            .parse()
            .ok()
            .filter(|number: &u64| number.to_string() == day)?;
        (is_id && file_name(name, None) == name).then(|| Self {
            day,
            id: id.into(),
            name: name.into(),
        })
    }

    /// The location of a file that another server offered at `…/RANDOM/NAME`. The path is
    /// not percent-encoded.
    ///
    /// Operators choose the beginning of such paths, so only the last two segments count.
    pub fn imported(path: &str) -> Option<Self> {
        let mut segments = path.rsplit('/');
        let name = segments.next()?;
        let random = segments.next().filter(|random| !random.is_empty())?;
        let id = URL_SAFE_NO_PAD.encode(&Hash::Sha256.digest(random.as_bytes())[..ID_BYTES]);
        Some(Self {
            day: IMPORTED_DAY,
            id,
            name: file_name(name, None),
        })
    }

    /// Reads the result of [`FileLocation::path`].
    pub fn from_path(path: &str) -> Option<Self> {
        let mut parts = path.split('/');
        Self::new(parts.next()?, parts.next()?, &decode(parts.next()?)?)
    }

    /// Reads the result of [`FileLocation::file`], in the directory of this day.
    pub fn from_file(day: &str, file: &str) -> Option<Self> {
        let (id, name) = file.split_at_checked(ID_BYTES / 3 * 4)?;
        Self::new(day, id, name.strip_prefix('-')?)
    }

    /// The random id of the slot.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Days from 1970 to the slot of the file.
    pub fn day(&self) -> u64 {
        self.day
    }

    /// The name of the file in the directory of its day.
    pub fn file(&self) -> String {
        format!("{}-{}", self.id, self.name)
    }

    /// The media type of the file's extension, if a browser may show that type.
    pub fn media_type(&self) -> Option<&'static str> {
        media_type_of(&self.name)
    }

    /// The end of its address.
    pub fn path(&self) -> String {
        format!("{}/{}/{}", self.day, self.id, encode(&self.name))
    }
}

impl UploadRequest {
    /// Whether this `Content-Type` matches the requested type. Parameters of the type are ignored.
    pub fn matches_type(&self, content_type: Option<&str>) -> bool {
        let essence = |kind: &str| {
            kind.split(';')
                .next()
                .unwrap_or_default()
                .trim()
                .to_ascii_lowercase()
        };
        let Some(media_type) = &self.media_type else {
            return true;
        };
        content_type.is_some_and(|content_type| essence(content_type) == essence(media_type))
    }
}

/// Days since 1970.
pub fn day(at: Timestamp) -> u64 {
    at.0 / MS_PER_DAY
}

/// The file name for a URL, without a path. A name without a known extension gets the extension
/// of its media type.
fn file_name(name: &str, media_type: Option<&str>) -> String {
    let name = name.rsplit(['/', '\\']).next().unwrap_or_default();
    let mut name: String = name.chars().filter(|c| !c.is_control()).collect();
    if ["", ".", ".."].contains(&name.as_str()) {
        name = "file".into();
    }
    let known = MEDIA.iter().find(|(_, known)| media_type == Some(known));
    if let (None, Some((extension, _))) = (media_type_of(&name), known) {
        name = format!("{name}.{extension}");
    }
    if name.len() > NAME_BYTES_MAX {
        // The extension stays, because clients recognise pictures by it.
        let dot = name
            .rfind('.')
            .filter(|dot| name.len() - dot <= EXTENSION_BYTES_MAX)
            .unwrap_or(name.len());
        let extension = name.split_off(dot);
        name.truncate(name.floor_char_boundary(NAME_BYTES_MAX - extension.len()));
        name.push_str(&extension);
    }
    name
}

fn media_type_of(name: &str) -> Option<&'static str> {
    let (_, extension) = name.rsplit_once('.')?;
    MEDIA
        .iter()
        .find(|(known, _)| known.eq_ignore_ascii_case(extension))
        .map(|(_, media_type)| *media_type)
}
