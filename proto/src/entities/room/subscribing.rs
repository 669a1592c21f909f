//! The requests of [subscribers](super::subscribers): to subscribe, to unsubscribe, and for the
//! list. The conditions of the errors are those of ejabberd.

use jid::{BareJid, FullJid, Jid};
use minidom::Element;

use super::affiliations::Role;
use super::config::Config;
use super::errors::{lists_full, malformed, no_room};
use super::join::nickname;
use super::nick_index::comparable;
use super::occupants::Occupant;
use super::settings::Settings;
use super::subscribers::{Subscriber, TEMPORARY};
use super::{Room, Stage};
use crate::entities::machine::{Env, Step};
use crate::model::accounts::references::is_local;
use crate::model::authorization::Requester;
use crate::model::mucsub::{self, ALLOW_FIELD, Subscription};
use crate::model::versions::RELEASE_0_2;
use crate::ns;
use crate::stanza::{Condition, Stanza, StanzaError};
use crate::store::Write;
use crate::xml::{Build, el};

/// A request to subscribe.
struct Request {
    /// The subscriber, who need not be the sender.
    user: BareJid,
    /// The subscriber's address in the room.
    jid: FullJid,
    subscription: Subscription,
    password: Option<String>,
}

fn moderators_only() -> StanzaError {
    Condition::Forbidden.text("Only moderators and administrators of this room may do that.")
}

/// The user whom a request names, or else its sender.
fn named_user(request: &Element, sender: &Requester) -> Result<BareJid, StanzaError> {
    let named = request.attr("jid").map(Jid::new).transpose()?;
    Ok(named.map_or_else(|| sender.account.clone(), Jid::into_bare))
}

impl Room {
    /// Adds or changes a subscription. As a join does, the request creates a room that does not
    /// exist. It runs again after the store has a room that was temporary.
    pub(super) fn subscribe(&mut self, iq: Stanza, sender: &Requester, step: &mut Step<'_, Self>) {
        if self.writing.is_busy() {
            return self.defer_request(iq, step);
        }

        let checked = self.read_subscription(&iq, sender).and_then(|request| {
            self.check_subscription(&request, &iq, sender, step)?;
            Ok(request)
        });
        match checked {
            Ok(request) if self.config.persistent => self.add_subscriber(request, iq, sender, step),
            Ok(_) => self.store_for_subscriber(iq, sender, step),
            Err(error) => {
                step.refuse(&iq, error);
                // The request can have created the room.
                self.destroy_if_empty(step);
            }
        }
    }

    fn read_subscription(&self, iq: &Stanza, sender: &Requester) -> Result<Request, StanzaError> {
        let no_nick = || malformed("it has no nickname");
        let element = iq.child("subscribe", ns::MUCSUB).ok_or_else(no_nick)?;
        let Subscription { nick, nodes } = Subscription::of(&element).ok_or_else(no_nick)?;
        let jid = self.address.with_resource_str(&nick)?;
        nickname(&jid)?;

        let nick = jid.resource().as_str().to_owned();
        Ok(Request {
            user: named_user(&element, sender)?,
            jid,
            subscription: Subscription { nick, nodes },
            password: element.attr("password").map(str::to_owned),
        })
    }

    /// Creates a missing room, and checks the request as far as the room's stage permits.
    fn check_subscription(
        &mut self,
        request: &Request,
        iq: &Stanza,
        sender: &Requester,
        step: &mut Step<'_, Self>,
    ) -> Result<(), StanzaError> {
        // An older node would not end the subscription when it removes the account.
        step.options.versions.require(RELEASE_0_2)?;

        let is_server = step.options.is_host_address(sender);
        let client = |user: &BareJid| match iq.from.clone().map(FullJid::try_from) {
            Some(Ok(from)) if from.to_bare() == *user => Ok(from),
            _ => user.with_resource_str("subscription"),
        };

        if !self.exists() && !is_server {
            // A filter has decided only on the creator.
            if request.user != sender.account
                && self.is_guarded_from(&Requester::of(&request.user), step)
            {
                let text = "Create this room before you subscribe another user to it.";
                return Err(Condition::ItemNotFound.text(text));
            }
            self.may_enter(&client(sender)?, &request.jid, None, step)?;
            self.create_for(sender, step);
            self.create_key(step);
            self.set_setting(ALLOW_FIELD, true, step);
        }
        if !self.is_found_by(sender, step) {
            return Err(no_room());
        }
        if !self.allows_subscriptions() {
            return Err(Condition::NotAllowed.text("This room does not allow subscriptions."));
        }

        let user = &request.user;
        let is_moderator = self.is_moderator(iq, sender, step);
        if *user != sender.account && !is_moderator {
            return Err(moderators_only());
        }
        // A room or a service would send each event back, or to others.
        if step.options.host(user.domain().as_str()).is_some() && !is_local(user, step.options) {
            return Err(malformed("it names no user"));
        }
        // The room opens when the store has it, and the other checks follow then.
        if self.stage() == Stage::Locked {
            return Ok(());
        }

        let client = client(user)?;
        if self.subscription(user).is_some() {
            self.nick_is_free(&nickname(&request.jid)?, user)?;
        } else {
            let password = if is_server {
                self.config.password.clone()
            } else {
                request.password.clone()
            };
            let password = password.map(|it| el("password", ns::MUC).text_of(it));
            let x = el("x", ns::MUC).children_of(password);
            self.may_enter(&client, &request.jid, Some(&x), step)?;
            self.check_new_subscriber(user, is_moderator, step)?;
        }

        if is_moderator || !self.config.persistent {
            Ok(())
        } else {
            self.charge_presence(&client, step)
        }
    }

    /// Users without an affiliation can subscribe themselves while half of the places are free,
    /// and those of other servers while three quarters are.
    fn check_new_subscriber(
        &self,
        user: &BareJid,
        is_by_moderator: bool,
        env: &Env<'_>,
    ) -> Result<(), StanzaError> {
        if !self.may_stay_subscribed(user, env) {
            return Err(Condition::RegistrationRequired.text("Only members may subscribe."));
        }

        let divisor = match is_by_moderator || !self.is_unlisted(user) {
            true => 1,
            false if env.options.is_foreign(user) => 4,
            false => 2,
        };
        let places = env.options.limits.room_affiliations_max.div_ceil(divisor);
        if self.subscription_count() < places {
            Ok(())
        } else {
            Err(lists_full())
        }
    }

    /// Changes a setting of a room that is not stored.
    fn set_setting(&mut self, name: &str, is_set: bool, step: &mut Step<'_, Self>) {
        let mut settings = self.features.get::<Settings>().cloned().unwrap_or_default();
        settings.set_flag(name, is_set);
        self.change_state::<Settings>(&settings, step);
    }

    /// Stores a temporary or locked room, and repeats the request. The room counts for the sender's
    /// quota of persistent rooms.
    fn store_for_subscriber(&mut self, iq: Stanza, sender: &Requester, step: &mut Step<'_, Self>) {
        let payer = sender.clone();
        let sender = sender.clone();
        let store = move |room: &mut Self, iq: Stanza, step: &mut Step<'_, Self>| {
            let offered = room.offered_config(step);
            room.set_setting(TEMPORARY, !offered.persistent, step);
            let config = Config {
                persistent: true,
                ..offered
            };

            let writes = room.writes_for_whole_room(&config);
            room.store_then(writes, iq, step, move |room, iq, step| {
                room.reconfigure(config, None, step);
                room.subscribe(iq.clone(), &sender, step);
            });
        };

        self.with_domain_quota(iq, step, move |room, iq, step| {
            room.with_quota(&payer, iq, step, store);
        });
    }

    /// Applies a permitted request, and answers when the store has it.
    fn add_subscriber(
        &mut self,
        Request {
            user, subscription, ..
        }: Request,
        iq: Stanza,
        sender: &Requester,
        step: &mut Step<'_, Self>,
    ) {
        self.announce_subscribers(step);
        let is_full = self.subscriber(&user).is_none()
            && self.subscriber_record_count() >= step.options.limits.room_affiliations_max;
        let mut writes = if is_full {
            self.evict_former_subscriber(step)
        } else {
            vec![]
        };

        let old = self.subscriber(&user).cloned().unwrap_or_default();
        let is_new = old.subscription.is_none();
        let is_own = user == sender.account;
        let inviter = match (is_own, is_new) {
            (true, _) => None,
            (false, true) if step.options.is_host_address(sender) => self.operator_for(&user, step),
            (false, true) => Some(sender.account.clone()),
            (false, false) => old.inviter.clone(),
        };
        let record = Subscriber {
            inviter,
            has_voice: !is_own || old.has_voice && !is_new,
            ..old
        };
        let is_local = is_local(&user, step.options);
        let record = record.with(
            Some(subscription.clone()),
            self.newest_message_id(),
            is_local,
        );
        writes.extend(self.set_subscriber(&user, Some(record), step));

        if is_new {
            self.publish_subscription("subscribe", &user, &subscription.nick, step);
        }
        let result = iq.result(Some(&subscription.to_element("subscribe", None)));
        answer_when_stored(writes, result, step);
    }

    /// Ends a subscription. A user without one gets a result too.
    pub(super) fn unsubscribe(
        &mut self,
        iq: &Stanza,
        sender: &Requester,
        step: &mut Step<'_, Self>,
    ) {
        let request = iq.child("unsubscribe", ns::MUCSUB);
        let request = request.ok_or_else(|| malformed("it is empty"));
        let user = match request.and_then(|it| named_user(&it, sender)) {
            Ok(user) if user == sender.account || self.is_moderator(iq, sender, step) => user,
            Ok(_) => return step.refuse(iq, moderators_only()),
            Err(error) => return step.refuse(iq, error),
        };

        let writes = self.end_subscriptions(&[user], step);
        answer_when_stored(writes, iq.result(None), step);
        // The removal of the room must follow those writes.
        self.destroy_if_empty(step);
    }

    /// The account of a former subscriber has delivered its messages. So a temporary room can end,
    /// and the messages of a destroyed room can go.
    pub(super) fn release_subscriber(
        &mut self,
        iq: &Stanza,
        user: &BareJid,
        step: &mut Step<'_, Self>,
    ) {
        let position = mucsub::unpack::<u64>(iq, "finished");
        let record = self
            .subscriber(user)
            .filter(|it| it.is_owed && Some(it.end()) <= position);
        if let Some(old) = record.cloned() {
            let record = Subscriber {
                is_owed: false,
                ..old
            };
            self.persist_subscriber(user, Some(record), step);
        }

        if self
            .recipient(user)
            .is_some_and(|it| Some(it.end()) <= position)
        {
            self.release_recipient(user, step);
        }

        answer_when_stored(vec![], iq.result(None), step);
        self.destroy_if_empty(step);
    }

    /// Lists the subscribers for a moderator or a subscriber.
    pub(super) fn list_subscribers(
        &self,
        iq: &Stanza,
        user: &Requester,
        step: &mut Step<'_, Self>,
    ) {
        let is_moderator = self.is_moderator(iq, user, step);
        let is_reader = self.subscription(user).is_some() && self.shows_content(user, step);
        if !is_moderator && !is_reader {
            return step.refuse(iq, moderators_only());
        }

        let shows_addresses = is_moderator || !self.config.is_anonymous();
        let is_shown = |other: &BareJid| {
            step.options.rules.is_empty()
                || *other == user.account
                || !self.hides_author(other, user, step)
        };
        let items = self.subscriptions().filter(|(other, _)| is_shown(other));
        let items = items.map(|(other, it)| {
            it.to_element("subscription", shows_addresses.then_some(other.as_str()))
        });

        let list = el("subscriptions", ns::MUCSUB).children_of(items);
        step.route(iq.result(Some(&list)));
    }

    /// The occupant that stands for a subscriber outside the room. `from` is the subscriber's client
    /// or account.
    pub(super) fn absent_subscriber(&self, from: &Jid, env: &Env<'_>) -> Option<Occupant> {
        // A room without subscribers allocates nothing.
        self.subscriber_records().next()?;
        let user = Requester::of(from);
        let record = self.subscriber(&user)?;
        let nick = &record.subscription.as_ref()?.nick;

        let jid = self.address.with_resource_str(nick).ok()?;
        let least = if record.has_voice {
            Role::Participant
        } else {
            Role::None
        };
        self.absent_occupant(jid, from, least, env).ok()
    }

    /// The user who gets private messages to a nickname: an occupant, or else a subscriber.
    pub(crate) fn user_named(&self, nick: &str) -> Option<&BareJid> {
        let subscriber = || self.subscribers_named(&comparable(nick)).first();
        self.occupant(nick).map(|it| &it.user).or_else(subscriber)
    }

    /// Whether the address is that of a client in the room, or belongs to a subscriber.
    pub(crate) fn takes_part(&self, from: &Jid) -> bool {
        self.has_client(from) || self.subscription(&from.to_bare()).is_some()
    }
}

/// The room is not busy meanwhile, so many users can subscribe at once.
fn answer_when_stored(writes: Vec<Write>, result: Stanza, step: &mut Step<'_, Room>) {
    step.persist_then(writes, move |_, step| step.route(result));
}
