//! Isolates scenes that share a server. Each scene has its own suffix for localparts, so its
//! `romeo@montague.lit` is a separate account.

/// The names of the domains of every stage. `verona.lit` permits anonymous logins and registration.
pub const DOMAINS: [&str; 3] = ["montague.lit", "capulet.lit", "verona.lit"];

/// Text that is appended to the localpart of each sent address, and removed from each received one.
#[derive(Clone, Debug, Default)]
pub struct LocalpartSuffix(String);

impl LocalpartSuffix {
    /// The mask of the scene of this number.
    pub fn of(number: usize) -> Self {
        // Tildes are allowed in localparts and rare elsewhere. The text ends with a digit, which
        // right-to-left names permit.
        Self(format!("~{number:05}"))
    }

    /// A local part, masked.
    pub fn name(&self, local: &str) -> String {
        format!("{local}{}", self.0)
    }

    /// Masks every address.
    pub fn hide(&self, text: &str) -> String {
        if self.0.is_empty() {
            return text.to_owned();
        }
        DOMAINS.iter().fold(text.to_owned(), |text, domain| {
            text.replace(&format!("@{domain}"), &format!("{}@{domain}", self.0))
                .replace(
                    &format!("@conference.{domain}"),
                    &format!("{}@conference.{domain}", self.0),
                )
        })
    }

    /// Removes the mask from received text.
    pub fn show(&self, text: String) -> String {
        if self.0.is_empty() {
            text
        } else {
            text.replace(&self.0, "")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_masked_and_unmasked() {
        let text = "<message to='romeo@montague.lit/orchard'><x jid='hall@conference.capulet.lit'/></message>";
        let mask = LocalpartSuffix::of(7);
        let hidden = mask.hide(text);
        assert!(
            hidden.contains("romeo~00007@montague.lit/orchard")
                && hidden.contains("hall~00007@conference"),
            "{hidden}"
        );
        assert_eq!(mask.show(hidden), text);
        assert_eq!(LocalpartSuffix::default().hide(text), text);
    }
}
