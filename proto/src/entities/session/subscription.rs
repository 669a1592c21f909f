//! The subscription state machine of RFC 6121 §3 and appendix A, as pure functions.

pub use crate::model::roster::Verb;

/// The subscription state between a user and a contact (RFC 6121 §A.1), with pre-approval (§3.4).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    /// The user gets the contact's presence.
    pub to: bool,
    /// The contact gets the user's presence.
    pub from: bool,
    /// The user has requested the contact's presence: "pending out".
    pub ask: bool,
    /// The contact has requested the user's presence: "pending in".
    pub pending_in: bool,
    /// The user has approved a future request of the contact.
    pub approved: bool,
}

/// The result of one subscription stanza.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// The new state.
    pub state: State,
    /// Whether the stanza is forwarded: out to the contact, or in to the user's clients.
    pub is_forwarded: bool,
    /// Whether the user's server answers `subscribed` by itself (RFC 6121 §3.1.3, §3.4.2).
    pub approves: bool,
}

impl State {
    /// The transition for an outbound stanza (RFC 6121 §A.2).
    pub fn sends(self, verb: Verb) -> Step {
        let mut state = self;
        let is_forwarded = match verb {
            Verb::Subscribe => {
                state.ask = !self.to;
                true
            }
            Verb::Unsubscribe => {
                state.to = false;
                state.ask = false;
                true
            }
            Verb::Subscribed if self.pending_in => {
                state.from = true;
                state.pending_in = false;
                state.approved = false;
                true
            }
            // Without a request this is a pre-approval (§3.4.2), which is not sent to the contact.
            Verb::Subscribed => {
                state.approved = !self.from;
                false
            }
            Verb::Unsubscribed => {
                state.from = false;
                state.pending_in = false;
                state.approved = false;
                self.from || self.pending_in
            }
        };

        Step {
            state,
            is_forwarded,
            approves: false,
        }
    }

    /// The transition for an inbound stanza (RFC 6121 §A.3).
    pub fn receives(self, verb: Verb) -> Step {
        let approves = verb == Verb::Subscribe && (self.from || self.approved);

        let mut state = self;
        let is_forwarded = match verb {
            Verb::Subscribe if self.from => false,
            Verb::Subscribe if self.approved => {
                state.from = true;
                state.pending_in = false;
                state.approved = false;
                false
            }
            Verb::Subscribe => {
                state.pending_in = true;
                !self.pending_in
            }
            Verb::Unsubscribe => {
                state.from = false;
                state.pending_in = false;
                self.from || self.pending_in
            }
            Verb::Subscribed => {
                state.to = self.to || self.ask;
                state.ask = false;
                self.ask
            }
            Verb::Unsubscribed => {
                state.to = false;
                state.ask = false;
                self.to || self.ask
            }
        };

        Step {
            state,
            is_forwarded,
            approves,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: State = State {
        to: false,
        from: false,
        ask: false,
        pending_in: false,
        approved: false,
    };
    const NONE_OUT: State = State { ask: true, ..NONE };
    const NONE_IN: State = State {
        pending_in: true,
        ..NONE
    };
    const NONE_OUT_IN: State = State {
        ask: true,
        pending_in: true,
        ..NONE
    };
    const TO: State = State { to: true, ..NONE };
    const TO_IN: State = State {
        to: true,
        pending_in: true,
        ..NONE
    };
    const FROM: State = State { from: true, ..NONE };
    const FROM_OUT: State = State {
        from: true,
        ask: true,
        ..NONE
    };
    const BOTH: State = State {
        to: true,
        from: true,
        ..NONE
    };

    /// In the order of the tables of appendix A.
    const ALL: [State; 9] = [
        NONE,
        NONE_OUT,
        NONE_IN,
        NONE_OUT_IN,
        TO,
        TO_IN,
        FROM,
        FROM_OUT,
        BOTH,
    ];

    type Row = (bool, State);

    fn check(table: [Row; 9], verb: Verb, step: fn(State, Verb) -> Step) {
        for (before, (passes, after)) in ALL.into_iter().zip(table) {
            let step = step(before, verb);
            let seen = State {
                approved: false,
                ..step.state
            };
            assert_eq!(
                (step.is_forwarded, seen),
                (passes, after),
                "{verb:?} in {before:?}"
            );
        }
    }

    #[test]
    fn an_outbound_subscribe_follows_a_2_1() {
        let table = [
            (true, NONE_OUT),
            (true, NONE_OUT),
            (true, NONE_OUT_IN),
            (true, NONE_OUT_IN),
            (true, TO),
            (true, TO_IN),
            (true, FROM_OUT),
            (true, FROM_OUT),
            (true, BOTH),
        ];
        check(table, Verb::Subscribe, State::sends);
    }

    #[test]
    fn an_outbound_unsubscribe_follows_a_2_2() {
        let table = [
            (true, NONE),
            (true, NONE),
            (true, NONE_IN),
            (true, NONE_IN),
            (true, NONE),
            (true, NONE_IN),
            (true, FROM),
            (true, FROM),
            (true, FROM),
        ];
        check(table, Verb::Unsubscribe, State::sends);
    }

    #[test]
    fn an_outbound_subscribed_follows_a_2_3() {
        let table = [
            (false, NONE),
            (false, NONE_OUT),
            (true, FROM),
            (true, FROM_OUT),
            (false, TO),
            (true, BOTH),
            (false, FROM),
            (false, FROM_OUT),
            (false, BOTH),
        ];
        check(table, Verb::Subscribed, State::sends);
    }

    #[test]
    fn an_outbound_unsubscribed_follows_a_2_4() {
        let table = [
            (false, NONE),
            (false, NONE_OUT),
            (true, NONE),
            (true, NONE_OUT),
            (false, TO),
            (true, TO),
            (true, NONE),
            (true, NONE_OUT),
            (true, TO),
        ];
        check(table, Verb::Unsubscribed, State::sends);
    }

    #[test]
    fn an_inbound_subscribe_follows_a_3_1() {
        let table = [
            (true, NONE_IN),
            (true, NONE_OUT_IN),
            (false, NONE_IN),
            (false, NONE_OUT_IN),
            (true, TO_IN),
            (false, TO_IN),
            (false, FROM),
            (false, FROM_OUT),
            (false, BOTH),
        ];
        check(table, Verb::Subscribe, State::receives);
    }

    #[test]
    fn an_inbound_unsubscribe_follows_a_3_2() {
        let table = [
            (false, NONE),
            (false, NONE_OUT),
            (true, NONE),
            (true, NONE_OUT),
            (false, TO),
            (true, TO),
            (true, NONE),
            (true, NONE_OUT),
            (true, TO),
        ];
        check(table, Verb::Unsubscribe, State::receives);
    }

    #[test]
    fn an_inbound_subscribed_follows_a_3_3() {
        let table = [
            (false, NONE),
            (true, TO),
            (false, NONE_IN),
            (true, TO_IN),
            (false, TO),
            (false, TO_IN),
            (false, FROM),
            (true, BOTH),
            (false, BOTH),
        ];
        check(table, Verb::Subscribed, State::receives);
    }

    #[test]
    fn an_inbound_unsubscribed_follows_a_3_4() {
        let table = [
            (false, NONE),
            (true, NONE),
            (false, NONE_IN),
            (true, NONE_IN),
            (true, NONE),
            (true, NONE_IN),
            (false, FROM),
            (true, FROM),
            (true, FROM),
        ];
        check(table, Verb::Unsubscribed, State::receives);
    }

    #[test]
    fn the_server_approves_only_subscribed_or_pre_approved_contacts() {
        for state in ALL {
            assert_eq!(
                state.receives(Verb::Subscribe).approves,
                state.from,
                "{state:?}"
            );
            let approved = State {
                approved: true,
                ..state
            };
            let step = approved.receives(Verb::Subscribe);
            assert!(
                step.approves && step.state.from && !step.is_forwarded,
                "{state:?}"
            );
        }
    }

    #[test]
    fn a_pre_approval_is_noted_until_it_is_used_or_cancelled() {
        let approved = State {
            approved: true,
            ..NONE
        };
        assert_eq!(NONE.sends(Verb::Subscribed).state, approved);
        assert_eq!(
            approved.sends(Verb::Unsubscribed),
            Step {
                state: NONE,
                is_forwarded: false,
                approves: false
            }
        );
        assert_eq!(approved.receives(Verb::Subscribe).state, FROM);
        assert_eq!(
            FROM.sends(Verb::Subscribed).state,
            FROM,
            "a subscribed contact needs no pre-approval"
        );
    }
}
