//! The push services, and the settings with which a domain sends to them.

use std::hash::{DefaultHasher, Hash, Hasher};

use serde::{Deserialize, Serialize};

/// A service to which the server sends notifications itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Service {
    /// The Apple Push Notification service.
    Apns,
    /// Firebase Cloud Messaging.
    Fcm,
    /// The push service of a browser, or a server of UnifiedPush (RFC 8030).
    #[default]
    WebPush,
}

impl Service {
    /// The name in settings and registrations.
    pub fn name(self) -> &'static str {
        match self {
            Self::Apns => "apns",
            Self::Fcm => "fcm",
            Self::WebPush => "webpush",
        }
    }
}

/// The checked settings of one domain for one service.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Provider {
    /// The service.
    pub service: Service,
    /// Whether notifications include the sender and the text.
    pub has_content: bool,
    /// The source of the template for visible notifications, or empty.
    pub template: String,
    /// The private key that signs tokens, as DER.
    pub key: Vec<u8>,
    /// The name of that key at the service. For Web Push it is the public key in
    /// base64url (RFC 8292 §3.2).
    pub key_id: String,
    /// The sender that tokens name: Apple's team, Google's service account, or the
    /// contact URI of Web Push.
    pub issuer: String,
    /// APNs: the bundle ids of the apps. The first is the default.
    pub topics: Vec<String>,
    /// APNs: the URL that replaces Apple's, or empty. FCM: the URL that takes messages.
    pub url: String,
    /// FCM: the URL that issues access tokens.
    pub token_url: String,
    /// The certificate authorities that replace those of the system, as PEM.
    pub ca: Option<Vec<u8>>,
}

impl Provider {
    /// A number that changes with the settings. Two builds can compute different numbers, which
    /// costs one more attempt for a rejected notification.
    pub fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }
}

impl std::fmt::Debug for Provider {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Provider")
            .field("service", &self.service)
            .finish_non_exhaustive()
    }
}
