//! QR codes, for invitations and authenticator apps.

use maud::{Html, html};
use qrcodegen::{QrCode, QrCodeEcc};

/// The width of the white border of a QR code, in modules (ISO/IEC 18004).
const QR_BORDER: i32 = 4;

/// A QR code as SVG, with a label for screen readers. `None`: the text is too long.
pub fn svg(text: &str, label: &str) -> Option<Html> {
    let code = QrCode::encode_text(text, QrCodeEcc::Medium).ok()?;
    let modules = (0..code.size()).flat_map(|y| (0..code.size()).map(move |x| (x, y)));
    let dark = modules.filter(|(x, y)| code.get_module(*x, *y));
    let path: String = dark
        .map(|(x, y)| format!("M{} {}h1v1h-1z", x + QR_BORDER, y + QR_BORDER))
        .collect();
    let size = code.size() + 2 * QR_BORDER;
    Some(html! {
        svg class="qr" role="img" aria-label=(label) viewBox={ "0 0 " (size) " " (size) }
            xmlns="http://www.w3.org/2000/svg" shape-rendering="crispEdges" {
            rect width=(size) height=(size) fill="#fff" {}
            path d=(path) {}
        }
    })
}
