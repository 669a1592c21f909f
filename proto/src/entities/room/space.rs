//! The space of a room: a publish-subscribe node that groups rooms (XEP-0503).
//!
//! Apps present a room as a part of the node that it names. So a user can name a hosted node only
//! as its owner or publisher. For a node elsewhere, readers must check the items of that node.

use jid::BareJid;

use super::Room;
use super::settings::Settings;
use crate::base::uri;
use crate::entities::machine::{Env, Step, store_error};
use crate::entities::pubsub::PubsubNode;
use crate::form::{Field, Form, FormKind};
use crate::model::authorization::Requester;
use crate::model::lists::ListQuery;
use crate::ns;
use crate::stanza::{Condition, ErrorType, Stanza, StanzaError};

/// The field in the configuration form of a room. Its value is the URI of the node.
pub const SPACE_FIELD: &str = "muc#roomconfig_pubsub";

/// The address of a node.
pub struct Space {
    service: BareJid,
    node: String,
}

impl Space {
    /// Reads `xmpp:SERVICE?;node=NAME` (XEP-0060 §12.22). Further parameters are refused, because
    /// an app could take another node from them.
    pub fn parse(text: &str) -> Option<Self> {
        let (service, query) = text.strip_prefix("xmpp:")?.split_once('?')?;
        let query = query.strip_prefix("pubsub").unwrap_or(query);
        let node = query.strip_prefix(";node=")?;
        if node.is_empty() || node.contains([';', '#']) {
            return None;
        }

        Some(Self {
            service: BareJid::new(&uri::decode(service)?).ok()?,
            node: uri::decode(node)?,
        })
    }
}

/// The error for a user who may not name a space.
pub(super) fn not_a_publisher() -> StanzaError {
    Condition::Forbidden.text("Only the owners and publishers of a space can add a room to it.")
}

impl Room {
    /// The form of disco#info that names the space.
    pub(super) fn space_form(&self) -> Option<Form> {
        let parent = Field::text("parent").value(self.setting(SPACE_FIELD)?);
        Some(Form::new(FormKind::Result, ns::SPACES).field(parent))
    }

    /// The space that new settings add, if the user needs an affiliation with it.
    pub(super) fn guarded_space(
        &self,
        settings: Option<&Settings>,
        user: &Requester,
        env: &Env<'_>,
    ) -> Option<Space> {
        let new = settings?.get(SPACE_FIELD);
        let space = Space::parse(new.filter(|_| new != self.setting(SPACE_FIELD))?)?;
        let host = space.service.domain().as_str();
        let (domain, _) = env.options.domains.find(host)?;

        // The API acts as the server, also with the token of one domain.
        let is_of_api = env.options.is_host_address(user)
            && domain.conference == self.address.domain().as_str();
        let is_free =
            is_of_api || space.service == user.account || env.options.administers(user, host);
        (!is_free).then_some(space)
    }

    /// Continues when it is known that the user may publish in the space, if there is one.
    /// Otherwise the request is refused, with the same error for an unknown node.
    pub(super) fn with_space_right(
        &mut self,
        space: Option<Space>,
        user: &Requester,
        request: Stanza,
        step: &mut Step<'_, Self>,
        then: impl FnOnce(&mut Self, Stanza, &mut Step<'_, Self>) + Send + 'static,
    ) {
        let Some(Space { service, node }) = space else {
            return then(self, request, step);
        };
        let Some(entity) = PubsubNode::address_of(service.as_str(), &node) else {
            return step.refuse(&request, not_a_publisher());
        };

        self.gather_before_change(
            ListQuery::publishes(user.account.clone(), entity),
            request,
            step,
            move |room, answer, request, step| match answer {
                Ok(all) if all.reply => then(room, request, step),
                Ok(all) if all.unanswered.is_empty() => step.refuse(&request, not_a_publisher()),
                Ok(_) => {
                    let error = Condition::RemoteServerTimeout
                        .text("The site of the space does not answer. Please try again later.");
                    step.refuse(&request, error.of_type(ErrorType::Wait));
                }
                Err(error) => step.refuse(&request, store_error(&error)),
            },
        );
    }
}
