//! Runs the steps of the machines in a [`World`] and performs their effects.

use super::*;

impl World {
    pub(super) fn step(&mut self, event: Event) {
        let filter = self.filter;
        let mut questions = vec![];
        match event {
            Event::Session(address, input) if self.is_external(&address) => {
                self.external_step(address, Some(input))
            }
            Event::SessionTimer(address) if self.is_external(&address) => {
                self.external_step(address, None)
            }
            Event::Session(address, mut input) => {
                let counted = counted(&input);
                self.session_step(address.clone(), |machine, step| {
                    let stanza = filters::stanza_of_account;
                    questions = filters::ask(filter, &mut input, stanza, step, |it, asked| {
                        let (stanza, client) = crate::rules::ask::subject(it)?;
                        Question::at_account(machine, stanza, client, asked, step)
                    });
                    machine.handle(input, step);
                    // Effects are performed at once here, so the stanza counts as handled.
                    if let Some((sid, number)) = counted {
                        machine.mark_handled(sid, number, step);
                    }
                });
            }
            Event::Service(step) => step(self),
            Event::SessionTimer(address) if self.options.is_host_address(&address) => {
                self.service_step(|world| &mut world.hosts, &address, Box::new(Host::on_timer));
            }
            Event::SessionTimer(address) => {
                self.session_step(address, |machine, step| machine.on_timer(step));
            }
            Event::SessionThen(address, then, answer) => {
                self.session_step(address, |machine, step| then(machine, answer, step));
            }
            Event::SessionWrite(address, writes, then) => {
                let answer = self.store.write(&writes);
                self.answer(Event::SessionThen(address, then, answer));
            }
            Event::SessionPersist(address, writes, then) => {
                self.store.persist(&writes);
                if let Some(then) = then {
                    self.answer(Event::SessionStep(
                        address,
                        Box::new(|machine, step| then(machine, (), step)),
                    ));
                }
            }
            Event::RoomPersisted(address, then) => {
                self.room_step(address, |machine, step| then(machine, (), step));
            }
            Event::SessionStep(address, step) => self.session_step(address, step),
            Event::RoomTimer(address) => {
                self.room_step(address, |machine, step| machine.on_timer(step));
            }
            Event::Room(address, mut input) => {
                self.room_step(address, |machine, step| {
                    if let room::Input::Stanza(stanza) = &mut input {
                        questions = filters::ask(
                            filter,
                            stanza,
                            |it| Some(it),
                            step,
                            |it, asked| Question::at_room(machine, it, asked, step),
                        );
                    }
                    machine.handle(input, step)
                });
            }
            Event::RoomThen(address, then, answer) => {
                self.room_step(address, |machine, step| then(machine, answer, step));
            }
        }
        self.questions.append(&mut questions);
    }

    pub(super) fn session_step(
        &mut self,
        address: BareJid,
        run: impl FnOnce(&mut Session, &mut Step<'_, Session>),
    ) {
        let clocks = self.clocks();
        let Self {
            sessions,
            store,
            features,
            options,
            random,
            ..
        } = self;
        let env = Env {
            queue: self.queue,
            ..env(random, clocks, options, features)
        };
        let replicated = sessions
            .entry(address.clone())
            .or_insert_with(|| load(store, &address));
        let is_single_server = self.is_single_server;
        let out = replicated.step(&env, |session, step| {
            step.out.is_unrecorded = is_single_server;
            run(session, step)
        });
        self.record_requests(&address, out.requests);
        for effect in out.effects {
            match effect {
                Effect::Query(query, then) => {
                    let answer = self.store.read(query);
                    self.answer(Event::SessionThen(address.clone(), then, answer));
                }
                Effect::Store(writes, then) => {
                    self.write(Event::SessionWrite(address.clone(), writes, then))
                }
                Effect::Persist(writes, then) => {
                    self.write(Event::SessionPersist(address.clone(), writes, then))
                }
                Effect::Ask(ask, then) => {
                    let answer = self.ask(*ask);
                    let run: services::Continuation<Session> =
                        Box::new(|session, step| then(session, answer, step));
                    self.answer(Event::SessionStep(address.clone(), run));
                }
                Effect::Route(stanza) => self.route(stanza),
                Effect::Fanout { stanza, to } => self.fanout(&stanza, to),
                Effect::Socket(socket, what) => self.send_to_socket(socket, what),
                Effect::Order(account, order) => self.order(account, order),
                Effect::Connect(connect) => self.connects.push(connect),
            }
        }
    }

    pub(super) fn room_step(
        &mut self,
        address: BareJid,
        run: impl FnOnce(&mut Room, &mut Step<'_, Room>),
    ) {
        let clocks = self.clocks();
        let Self {
            rooms,
            store,
            features,
            options,
            random,
            ..
        } = self;
        let env = Env {
            queue: self.queue,
            ..env(random, clocks, options, features)
        };
        let replicated = rooms
            .entry(address.clone())
            .or_insert_with(|| load(store, &address));
        let out = replicated.step(&env, run);
        for effect in out.effects {
            match effect {
                Effect::Query(query, then) => {
                    let answer = self.store.read(query);
                    self.answer(Event::RoomThen(address.clone(), then, answer));
                }
                Effect::Store(writes, then) => {
                    let answer = self.store.write(&writes);
                    self.answer(Event::RoomThen(address.clone(), then, answer));
                }
                Effect::Persist(writes, then) => {
                    self.store.persist(&writes);
                    if let Some(then) = then {
                        self.answer(Event::RoomPersisted(address.clone(), then));
                    }
                }
                Effect::Route(stanza) => self.route(stanza),
                Effect::Fanout { stanza, to } => self.fanout(&stanza, to),
                Effect::Socket(socket, what) => self.send_to_socket(socket, what),
                Effect::Order(account, order) => self.order(account, order),
                Effect::Connect(connect) => self.connects.push(connect),
                Effect::Ask(..) => panic!("not for rooms"),
            }
        }
    }

    fn write(&mut self, write: Event) {
        match &mut self.unwritten {
            Some(unwritten) => unwritten.push_back(write),
            None => self.step(write),
        }
    }
}
