//! Checks a stanza that another site has sent in parts, which no reader of this site has seen.

use serde::{Deserialize, Deserializer, de::Error};

use super::{IqType, Kind, Parts, Stanza};
use crate::chars::not_well_formed;
use crate::element_parser::{ElementParser, StreamNamespaces};
use crate::head::Head;
use crate::limits::Bounds;
use crate::stream::StreamError;

impl Stanza {
    /// Reads the stanza with the parser of streams, and replaces its facts and its
    /// payload. Builds no tree.
    ///
    /// # Errors
    /// The XML is not exactly one stanza with this head, an address is not prepared, or the
    /// stanza exceeds a limit.
    pub fn checked(mut self) -> Result<Self, StreamError> {
        if self.content_bytes() > Bounds::SITE.bytes_max() {
            return Err(Bounds::SITE.too_large());
        }
        let xml = self.to_xml();
        let outer = StreamNamespaces::new();
        let mut parser = ElementParser::default();
        if parser.read(&xml, &outer, &Bounds::SITE)? != Some(xml.len()) {
            return Err(not_well_formed("not exactly one stanza"));
        }
        parser
            .cost
            .check_for_site(xml.len(), self.kind == Kind::Iq(IqType::Result))?;
        let read = Head::read(&mut parser, &xml, &outer, false)?
            .map(|head| head.stanza)
            .filter(|read| {
                (&read.to, &read.from, &read.extra) == (&self.to, &self.from, &self.extra)
            })
            .ok_or_else(|| not_well_formed("the start tag differs from the head"))?;
        (self.facts, self.payload) = (read.facts, read.payload);
        Ok(self)
    }
}

impl<'de> Deserialize<'de> for Stanza {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let stanza = Self::from(Parts::deserialize(deserializer)?);
        if jid::is_untrusted() {
            stanza.checked().map_err(D::Error::custom)
        } else {
            Ok(stanza)
        }
    }
}
