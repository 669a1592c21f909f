//! Fetches the keys of an account, and tests passwords.
//!
//! The user of a [source](crate::account_providers::AccountSource) gets an account in the store at
//! the first login.

use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use jid::BareJid;
use muster_proto::sasl::{Credentials, Derivation, Failure, PasswordCheck, Refusal};
use muster_proto::stream::{Input, offered_hashes};

use crate::account_providers::key_derivation::{offload_login, while_active};
use crate::connection::Socket;
use crate::overload::admission::LoginTurn;
use crate::overload::cpu_quota::timed;

impl Socket {
    /// Derives the keys of a password on another thread. A client that leaves the queue learns
    /// nothing, so its attempt does not count.
    pub(in crate::connection) fn derive(
        &mut self,
        derivation: Derivation,
        ctx: &mut Context<Self>,
    ) {
        // From here on, the login attempt counts as a failure unless it is cancelled or succeeds.
        // `cancel_attempt` below runs if the client leaves.
        self.with_login(|login| login.guesses.note_test());
        self.with_turn(LoginTurn::begin_wait_for_hash);

        let options = self.context.options.load_full();
        let domain = self.stream.domain().unwrap_or_default().to_owned();
        // The share identifies the client's domain and network, which take turns in the queue of
        // hashes. `while_active` cancels the wait if the domain stops accepting logins.
        let share = self.login_share();
        let derived = async move {
            Ok(while_active(
                &options,
                &domain,
                offload_login(share, move || timed(|| derivation.run())),
            )
            .await??)
        };

        self.await_for_client(
            derived,
            Self::cancel_attempt,
            ctx,
            |derived, socket, ctx| {
                socket.with_turn(LoginTurn::end_wait);
                match derived {
                    Ok((derived, work)) => {
                        // `work` is the time that the derivation took.
                        socket.with_turn(|turn| turn.count_hash(work));
                        socket.feed(Input::Derived(derived), ctx);
                    }
                    Err(refusal) => socket.feed(Input::PasswordVerified(Err(refusal)), ctx),
                }
            },
        );
    }

    /// Looks up the SCRAM keys of the account, and gives them to the stream.
    pub(super) fn fetch_keys(&mut self, account: BareJid, ctx: &mut Context<Self>) {
        // While many logins wait for this server, the admission queue admits fewer connections.
        self.begin_wait_for_server();
        let providers = self.context.providers.clone();
        // The revision rises with each change of credentials. If it has risen when the client
        // requests its session, the keys are checked again.
        let revision = providers.cache.revision();
        let answer = async move { (providers.scram_keys(&account).await, account) };

        ctx.spawn(
            answer
                .into_actor(self)
                .map(move |(found, account), socket, ctx| {
                    socket.with_turn(LoginTurn::end_wait);
                    if let Ok(Some(credentials)) = &found {
                        socket.with_login(|login| {
                            login
                                .credentials
                                .note_lookup(revision, account, credentials)
                        });
                    }

                    let input = match found {
                        // The stream header has named the account, and a limit blocks its password.
                        // The stream only learns the mechanisms.
                        Ok(found) if !socket.resume_attempt() => {
                            Input::Hashes(Some(offered_hashes(found.as_ref())))
                        }
                        found => Input::Credentials(found),
                    };
                    socket.feed(input, ctx);
                    socket.wake();
                }),
        );
    }

    /// Lets the provider of the account check a password.
    pub(in crate::connection) fn verify_password(
        &mut self,
        check: PasswordCheck,
        ctx: &mut Context<Self>,
    ) {
        // From here on, the attempt counts as a failure unless it is cancelled or succeeds.
        self.with_login(|login| login.guesses.note_test());
        let host = self.context.accounts();
        let account = check.account.clone();
        // An unknown account costs so many iterations of PBKDF2, so that timing does not reveal it.
        let iterations = self.context.options.load().sasl_iterations;
        let share = self.login_share();

        let verdict = async move {
            host.log_in(&check.account, &check.password, iterations, share)
                .await
        };
        self.await_verdict(account, verdict, ctx);
    }

    /// Creates the account of a new user whose SCRAM proof was correct.
    /// `fetch_source_keys` has noted that user. The source is asked again, in case the
    /// user or the password has changed since.
    pub(in crate::connection) fn claim_account(
        &mut self,
        account: BareJid,
        ctx: &mut Context<Self>,
    ) {
        let host = self.context.accounts();
        let address = account.clone();
        let user = self.login.as_mut().and_then(|login| login.new_user.take());
        let share = self.login_share();

        let verdict = async move {
            host.claim(&address, &*user.ok_or(Failure::NotAuthorized)?, share)
                .await
        };
        self.await_verdict(account, verdict, ctx);
    }

    /// Gives the verdict on the client's password to the stream, and notes the credentials
    /// that it was based on.
    fn await_verdict(
        &self,
        account: BareJid,
        verdict: impl Future<Output = Result<Credentials, Refusal>> + 'static,
        ctx: &mut Context<Self>,
    ) {
        let revision = self.context.providers.cache.revision();
        // The attempt of a client that leaves still counts, because the delay of a source can
        // reveal its verdict.
        self.await_for_client(
            verdict,
            |_| (),
            ctx,
            move |verdict, socket, ctx| {
                if let Ok(found) = &verdict {
                    socket.with_login(|login| {
                        login.credentials.note_lookup(revision, account, found)
                    });
                }
                socket.feed(Input::PasswordVerified(verdict.map(Box::new)), ctx);
            },
        );
    }

    /// Asks the source of the account for its SCRAM keys.
    ///
    /// The lookup gives credentials, and a user of the source if that user has no account yet. Such
    /// a user is kept for `claim_account`, which runs after a correct proof.
    pub(in crate::connection) fn fetch_source_keys(
        &self,
        account: BareJid,
        ctx: &mut Context<Self>,
    ) {
        let host = self.context.accounts();
        let revision = self.context.providers.cache.revision();
        let address = account.clone();
        let share = self.login_share();
        let found = async move { host.with_source_keys(&address, share).await };

        self.await_for_client(
            found,
            |_| (),
            ctx,
            move |found, socket, ctx| {
                if let Ok((Some(found), None)) = &found {
                    socket.with_login(|login| {
                        login.credentials.note_lookup(revision, account, found)
                    });
                }

                let (input, new_user) = match found {
                    Ok((found, new_user)) => (Input::Credentials(Ok(found)), new_user),
                    Err(refusal) => (Input::PasswordVerified(Err(refusal)), None),
                };
                if let Some(login) = &mut socket.login {
                    login.new_user = new_user.map(Box::new);
                }
                socket.feed(input, ctx);
            },
        );
    }
}
