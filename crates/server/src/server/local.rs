//! Clients without a socket, for front ends on other threads.
//!
//! Each runs an ordinary [`Session`] on the first core, so it gets the same ACL checks, order, statistics and slow log as a
//! connection. Dropping it is a hang-up. `maxclients` does not refuse it: its front end has its own limit.
//!
//! A client that only reads one key runs on the [side core](runtime::Core::side) instead, which is its front end's own thread. Two thread switches
//! would cost more than the read.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use coordinator::refusals;
use engine::cross::runs_script;
use engine::{Flags, Reply};
use resp::{Limits, Parser};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::Instant;

use super::Server;
use super::listener::start_turns;
use crate::clients::Client;
use crate::session::handlers::authenticate;
use crate::session::{Deferred, Session, Step};
use crate::shared::CoreServer;

const BACKLOG: usize = 256;
const STOPPING: &str = "TRYAGAIN the node is stopping; nothing was executed";
const RESPONSES_OVER_BUDGET: &str =
    "TRYAGAIN unsent responses take too much memory; nothing was executed";
const BLOCKED_TOO_LONG: &str = "TRYAGAIN not executed: the request has blocked for as long as it may; send it again to keep waiting";
const PROTECTED: &str =
    "DENIED no password is set, so only clients on this machine are served; set redis.password";
const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";

/// The credentials of a local client.
pub enum Credentials {
    /// As for `AUTH`.
    User {
        /// Empty for the default user.
        name: Vec<u8>,
        /// The user's password.
        password: Vec<u8>,
    },
    /// The default user's password, or `user:password`.
    Token(Vec<u8>),
}

/// The bounds of one [`LocalClient::call`].
#[derive(Clone, Copy, Debug)]
pub struct CallLimits {
    /// The limit on the total size of the replies. If it is exceeded and the client has not written, the call fails. If the client has
    /// written, the replies so far are returned, and the remaining commands are refused.
    pub reply_bytes: usize,
    /// Whether writes are refused. The front end sets this when it has no memory for their replies, which it must not drop.
    pub refuses_writes: bool,
    /// Turns `CLIENT NO-TOUCH` on, whether or not the user may run that command.
    pub no_touch: bool,
    /// This long after the call began, commands that are still blocked get `TRYAGAIN`.
    pub blocking: Duration,
}

/// Why a local client has ended. Some of its commands may have run.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The replies exceed [`CallLimits::reply_bytes`].
    #[error("the replies exceed {} MiB", .0 >> 20)]
    TooLarge(usize),
    /// By `CLIENT KILL`, a change of its user, a buffer limit or shutdown.
    #[error("the server closed the session")]
    Closed,
}

type Call = (Vec<u8>, CallLimits);
type Output = Result<Vec<u8>, CallError>;
/// The Redis error if a login fails.
type Outcome<T> = oneshot::Sender<Result<T, &'static str>>;

/// A client in this process, which speaks RESP2 through channels.
pub struct LocalClient {
    calls: mpsc::Sender<Call>,
    outputs: mpsc::Receiver<(Output, bool)>,
    has_written: bool,
}

impl LocalClient {
    /// Runs whole commands as one pipeline and returns their replies. Not for a client that has subscribed.
    ///
    /// # Errors
    /// The replies exceed the limit, or the server has closed the session.
    pub async fn call(&mut self, commands: Vec<u8>, limits: CallLimits) -> Output {
        self.calls
            .send((commands, limits))
            .await
            .map_err(|_| CallError::Closed)?;
        self.messages().await
    }

    /// Waits for whole messages of a subscription. Cancelling loses none.
    ///
    /// # Errors
    /// The server has closed the session.
    pub async fn messages(&mut self) -> Output {
        let output;
        (output, self.has_written) = self.outputs.recv().await.ok_or(CallError::Closed)?;
        output
    }

    /// Whether a command may have written, so that the request cannot be repeated to get its reply.
    pub fn has_written(&self) -> bool {
        self.has_written
    }
}

/// A local client that has not logged in yet.
#[must_use = "its credentials are not checked yet"]
pub struct LocalLogin<'s> {
    logins: &'s Logins,
    side_logins: &'s Logins,
    login: Login,
}

struct Login {
    address: SocketAddr,
    local_address: SocketAddr,
    credentials: Option<Credentials>,
}

enum Purpose {
    Open(Outcome<LocalClient>),
    CallOnce(Call, Unstarted),
}

/// The outcome of a call that has not begun. If it is dropped, as at shutdown, the caller learns that nothing has run.
struct Unstarted(Option<Outcome<(Output, bool)>>);

impl Unstarted {
    fn into_outcome(mut self) -> Outcome<(Output, bool)> {
        self.0.take().expect("only this takes it")
    }
}

impl Drop for Unstarted {
    fn drop(&mut self) {
        if let Some(outcome) = self.0.take() {
            drop(outcome.send(Err(STOPPING)));
        }
    }
}

impl LocalLogin<'_> {
    /// Logs in.
    ///
    /// # Errors
    /// The Redis error for wrong credentials or shutdown.
    pub async fn open(self) -> Result<LocalClient, &'static str> {
        let (outcome, client) = oneshot::channel();
        self.send(Purpose::Open(outcome)).await?;
        client.await.map_err(|_| STOPPING)?
    }

    /// Logs in, makes one [`LocalClient::call`] and hangs up, with a single round trip to the core. Returns the result of the call, and
    /// [`LocalClient::has_written`].
    ///
    /// # Errors
    /// Those of [`LocalLogin::open`]. Nothing has run then.
    pub async fn call_once(
        mut self,
        commands: Vec<u8>,
        limits: CallLimits,
    ) -> Result<(Output, bool), &'static str> {
        // The first core closes its queue at shutdown.
        if reads_one_key(&commands) && !self.logins.0.is_closed() {
            self.logins = self.side_logins;
        }
        let (outcome, output) = oneshot::channel();
        let purpose = Purpose::CallOnce((commands, limits), Unstarted(Some(outcome)));
        self.send(purpose).await?;
        output.await.unwrap_or(Ok((Err(CallError::Closed), true)))
    }

    async fn send(self, purpose: Purpose) -> Result<(), &'static str> {
        let sent = self.logins.0.send((self.login, purpose)).await;
        sent.map_err(|_| STOPPING)
    }
}

/// Whether `commands` are a single read of one key. Such a read is short or becomes a job, so it cannot stall the thread that runs it.
fn reads_one_key(commands: &[u8]) -> bool {
    let mut args = Vec::new();
    if Parser::new().parse_short(commands, &Limits::default(), &mut args) != Some(commands.len()) {
        return false;
    }
    engine::by_name(args[0]).is_some_and(|command| {
        let spec = &command.spec;
        !command.handler.is_write()
            && !spec.flags.contains(Flags::BLOCKING)
            && !runs_script(spec)
            && spec.subcommands.is_empty()
            && spec.arity_matches(args.len())
            && spec.key_positions(&args).count() == 1
    })
}

/// The queue of new local clients for one core.
pub(crate) struct Logins(
    mpsc::Sender<(Login, Purpose)>,
    Mutex<Option<mpsc::Receiver<(Login, Purpose)>>>,
);

impl Default for Logins {
    fn default() -> Logins {
        let (sender, receiver) = mpsc::channel(BACKLOG);
        Logins(sender, Mutex::new(Some(receiver)))
    }
}

impl Server {
    /// Prepares a client on behalf of `address`, which has connected to `local_address`.
    ///
    /// # Errors
    /// The Redis error for protected mode.
    pub fn connect(
        &self,
        address: SocketAddr,
        local_address: SocketAddr,
        credentials: Option<Credentials>,
    ) -> Result<LocalLogin<'_>, &'static str> {
        let is_local =
            address.ip().to_canonical().is_loopback() || address.ip() == local_address.ip();
        if !is_local && !self.shared().needs_password() {
            return Err(PROTECTED);
        }
        let login = Login {
            address,
            local_address,
            credentials,
        };
        Ok(LocalLogin {
            logins: &self.logins,
            side_logins: &self.side_logins,
            login,
        })
    }

    /// Makes the calling thread the [side core](runtime::Core::side). It must be called once, inside a local runtime, for
    /// [`LocalLogin::call_once`] to work.
    pub fn start_side_core(&self) {
        let core = CoreServer::side(&self.shared);
        start_turns(&core.core);
        tokio::task::spawn_local(accept(core, Arc::clone(&self.side_logins)));
    }
}

/// Admits local clients on this core. Once the future is dropped, they are refused.
pub(crate) async fn accept(core: Rc<CoreServer>, logins: Arc<Logins>) {
    let shared = &core.shared;
    let mut logins = logins.1.lock().await.take().expect("only one core accepts");
    while let Some((login, purpose)) = logins.recv().await {
        let client = shared.clients.add(
            login.address,
            login.local_address,
            -1,
            shared.now(),
            usize::MAX,
        );
        let client = client.expect("there is no limit");
        client.info().library_name = "http".into();
        let mut session = Session::new(
            Arc::clone(shared),
            Arc::clone(&client),
            Arc::clone(&core.stats),
        );
        let core = Rc::clone(&core);
        tokio::task::spawn_local(async move {
            let is_admitted = (login.credentials).is_none_or(|it| log_in(&mut session, &it));
            // The futures are boxed because they are large, and spawning copies a task several times.
            match purpose {
                Purpose::Open(outcome) if is_admitted => {
                    Box::pin(serve(&mut session, outcome, &core)).await;
                }
                Purpose::CallOnce(call, outcome) if is_admitted => {
                    Box::pin(serve_once(&mut session, call, outcome, &core)).await;
                }
                Purpose::Open(outcome) => drop(outcome.send(Err(WRONG_PASSWORD))),
                Purpose::CallOnce(_, outcome) => {
                    drop(outcome.into_outcome().send(Err(WRONG_PASSWORD)));
                }
            }
            drop(session);
            core.shared.clients.remove(client.id);
        });
    }
}

async fn serve_once(
    session: &mut Session,
    (input, limits): Call,
    outcome: Unstarted,
    core: &CoreServer,
) {
    let (client, mut outcome) = (session.client(), outcome.into_outcome());
    if outcome.is_closed() || client.flags.killed.get() {
        return drop(outcome.send(Err(KILLED)));
    }
    let link = Link {
        client: &client,
        caller: Caller::Once(RefCell::new(&mut outcome)),
    };
    let output = run(session, &input, limits, &link, core).await;
    link.note_output(&output, core);
    drop(outcome.send(Ok((output, session.replies.are_kept))));
}

async fn serve(session: &mut Session, outcome: Outcome<LocalClient>, core: &CoreServer) {
    let ((calls, mut inbox), (outbox, outputs)) = (mpsc::channel(1), mpsc::channel(1));
    // If the caller has gone, this closes the channels.
    drop(outcome.send(Ok(LocalClient {
        calls,
        outputs,
        has_written: false,
    })));
    let client = session.client();
    let link = Link {
        client: &client,
        caller: Caller::Open(&outbox),
    };
    loop {
        // Only subscribers and monitors get pushes: any other client would mistake one for the reply to its next call.
        let is_subscribed = client.flags.monitoring.get() || client.subscriptions() != [0; 3];
        let output = tokio::select! {
            biased;
            () = link.closed() => return,
            Some((input, limits)) = inbox.recv() => run(session, &input, limits, &link, core).await,
            () = client.pushed(), if is_subscribed => {
                let mut messages = Vec::new();
                client.take_pushes(&mut messages);
                if messages.is_empty() {
                    continue;
                }
                Ok(messages)
            }
        };
        link.note_output(&output, core);
        let has_ended = output.is_err();
        if link
            .unless_closed(outbox.send((output, session.replies.are_kept)))
            .await
            .is_err()
            || has_ended
        {
            return;
        }
    }
}

fn log_in(session: &mut Session, credentials: &Credentials) -> bool {
    let (name, password): (&[u8], &[u8]) = match credentials {
        Credentials::User { name, password } => (name, password),
        Credentials::Token(token) => {
            // A password may itself contain a colon, and no part of a password may be logged as a user name. So split the token only if it
            // is not the default user's password, and its first part names an existing user.
            let users = &session.shared.users;
            let is_password =
                session.shared.needs_password() && users.default_user().accepts(token);
            let mut parts = token.splitn(2, |byte| *byte == b':');
            let split = parts.next().zip(parts.next());
            split
                .filter(|(name, _)| {
                    !is_password && users.get(&String::from_utf8_lossy(name)).is_some()
                })
                .unwrap_or((b"", token))
        }
    };
    let name = if name.is_empty() { b"default" } else { name };
    authenticate(session, name, password, &[b"AUTH"])
}

const KILLED: &str = "TRYAGAIN not executed: the node is stopping, or has disconnected this client";

/// The channel to a local client's caller, which takes the place of a socket.
struct Link<'c> {
    client: &'c Client,
    caller: Caller<'c>,
}

enum Caller<'c> {
    Open(&'c mpsc::Sender<(Output, bool)>),
    Once(RefCell<&'c mut Outcome<(Output, bool)>>),
}

impl Caller<'_> {
    async fn closed(&self) {
        match self {
            Caller::Open(outbox) => outbox.closed().await,
            Caller::Once(outcome) => poll_fn(|it| outcome.borrow_mut().poll_closed(it)).await,
        }
    }
}

impl Link<'_> {
    fn note_output(&self, output: &Output, core: &CoreServer) {
        let bytes = output.as_ref().map_or(0, Vec::len);
        core.stats.note_output(bytes);
        self.client.counters.output_bytes.add(bytes);
    }

    async fn closed(&self) {
        tokio::select! {
            // `killed()` consumes the notification, so raise it again for later waits.
            () = self.client.killed() => self.client.kill(),
            () = self.caller.closed() => {}
        }
    }

    async fn unless_closed<T>(&self, work: impl Future<Output = T>) -> Result<T, CallError> {
        tokio::select! {
            biased;
            value = work => Ok(value),
            () = self.closed() => Err(CallError::Closed),
        }
    }
}

async fn run(
    session: &mut Session,
    mut input: &[u8],
    limits: CallLimits,
    link: &Link<'_>,
    core: &CoreServer,
) -> Output {
    let deadline = Instant::now() + limits.blocking;
    let (mut replies, mut output) = (Vec::new(), Vec::new());
    session.note_activity();
    session.state.no_touch |= limits.no_touch;
    core.stats.note_input(input.len());
    link.client.note_read(input.len());
    if limits.refuses_writes {
        session
            .state
            .fence
            .raise(Reply::error(RESPONSES_OVER_BUDGET));
    }
    let too_large = || {
        let mib = limits.reply_bytes >> 20;
        format!(
            "TRYAGAIN not executed: the replies before it exceed {mib} MiB; send the rest in another request"
        )
    };
    loop {
        let mut consumed = 0;
        let step = session.dispatch(input, &mut consumed, &mut output, core);
        let taken;
        (taken, input) = input.split_at(consumed);
        let refusal = match session.is_held(&step) {
            true => link.unless_closed(Box::pin(session.await_login())).await?,
            false => None,
        };
        match step {
            Step::Submit(mut batch) | Step::Wait { mut batch, .. }
                if let Some(refusal) = refusal =>
            {
                batch.refuse_all(refusal);
                session.answer(batch, taken, &mut output, core);
                session.finish(&mut output, core).await;
            }
            Step::Defer(Deferred::Exec(_)) if refusal.is_some() => return Err(CallError::Closed),
            Step::Defer(_) if let Some(refusal) = refusal => {
                session.answer_deferred(&refusals::reply(refusal), taken, &mut output);
            }
            Step::NeedsInput => input = &[],
            Step::Submit(mut batch) => {
                session.replies.are_kept |= batch.may_write();
                let mut is_rest = false;
                loop {
                    if replies.len() + output.len() > limits.reply_bytes && is_rest {
                        batch.refuse(Reply::error(too_large()));
                    } else if link.client.flags.killed.get() && is_rest {
                        batch.refuse(Reply::error(KILLED));
                    } else {
                        let mut submitted = pin!(core.core.run_batch(&mut batch));
                        if link.unless_closed(&mut submitted).await.is_err() {
                            session.state.note_disconnect(session.waited());
                            submitted.await;
                        }
                    }
                    match session.answer(batch, taken, &mut output, core) {
                        Some(rest) => (batch, is_rest) = (rest, true),
                        None => break,
                    }
                }
                session.finish(&mut output, core).await;
            }
            Step::Wait { mut batch, timeout } => {
                session.replies.are_kept = true;
                let _keys = link.client.blocking_keys.note(&batch);
                let _blocked = link.client.block();
                let has_hit_deadline = Cell::new(false);
                let over = async {
                    let over = tokio::time::timeout_at(deadline, link.client.wait_over(timeout));
                    over.await.unwrap_or_else(|_| {
                        has_hit_deadline.set(true);
                        Reply::error(BLOCKED_TOO_LONG)
                    })
                };
                let has_reply = tokio::select! {
                    biased;
                    has_reply = session.wait_for_keys(&mut batch, &core.core, over) => has_reply,
                    () = link.caller.closed() => return Err(CallError::Closed),
                };
                if !has_reply {
                    batch.refuse_wait(Reply::error(KILLED));
                } else if has_hit_deadline.get() && !batch.is_served() {
                    session.state.fence.raise(Reply::error(BLOCKED_TOO_LONG));
                }
                session.calls.has_waited();
                session.answer(batch, taken, &mut output, core);
            }
            Step::Defer(deferred @ Deferred::Replicas(_)) => {
                let _blocked = link.client.block();
                let blocked_in = session.block_in_last_command();
                let reply = link.unless_closed(Box::pin(deferred.execute(core))).await?;
                drop(blocked_in);
                session.calls.has_waited();
                session.answer_deferred(&reply, taken, &mut output);
            }
            Step::Defer(deferred) => {
                let reply = Box::pin(session.execute(deferred, core)).await;
                session.answer_deferred(&reply, taken, &mut output);
            }
            Step::Publish(publications) => {
                let counts = core.publish(&publications).await;
                session.answer_publications(&publications, &counts, taken, &mut output);
            }
            Step::Join(with_events) => {
                let joined = link.unless_closed(session.join(with_events, core)).await?;
                session.note_joined(joined);
            }
            Step::Prepare => {
                link.unless_closed(Box::pin(session.prepare_searches(core)))
                    .await?;
            }
            Step::Flush | Step::AwaitBudget { .. } => {}
            Step::Confirm => unreachable!("early reads were not allowed"),
            Step::Pause => {
                let shared = &core.shared;
                link.unless_closed(shared.loading.over()).await?;
                let _paused = link.client.pause();
                link.unless_closed(shared.audit.release(link.client))
                    .await?;
                link.unless_closed(shared.pause.over(shared.now())).await?;
            }
            Step::Close(_) => return Err(CallError::Closed),
        }
        if session.replies.closing.is_some() {
            return Err(CallError::Closed);
        }
        // Lets other clients run, and stops the pipeline of one that has gone.
        let is_closed =
            !input.is_empty() && link.unless_closed(tokio::task::yield_now()).await.is_err();
        let is_too_large = replies.len() + output.len() > limits.reply_bytes;
        if is_too_large && !session.replies.are_kept {
            return Err(CallError::TooLarge(limits.reply_bytes));
        }
        if is_too_large || is_closed {
            let refusal = if is_closed {
                KILLED.to_owned()
            } else {
                too_large()
            };
            let (mut parser, mut args) = (Parser::new(), Vec::new());
            while let Ok(Some(length)) = parser.parse(input, &Limits::default(), &mut args) {
                resp::encode::error(&mut output, &refusal);
                input = &input[length..];
            }
        }
        match replies.is_empty() {
            true => std::mem::swap(&mut replies, &mut output),
            false => replies.append(&mut output),
        }
        if input.is_empty() {
            session.state.fence.lower();
            return Ok(replies);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_read_of_one_key_runs_on_the_side_core() {
        let is_aside = |calls: &str| {
            let mut commands = Vec::new();
            for call in calls.split(';') {
                let args = Vec::from_iter(call.split(' ').map(str::as_bytes));
                resp::client::request(&mut commands, &args);
            }
            reads_one_key(&commands)
        };
        for calls in ["GET a", "hgetall a", "MGET a"] {
            assert!(is_aside(calls), "{calls}");
        }
        let others = [
            "SET a 1",
            "GET",
            "GET a;GET a",
            "SINTER a b",
            "KEYS *",
            "INFO",
        ];
        let slow = ["XREAD BLOCK 0 STREAMS a 0", "EVAL_RO return 1 a"];
        for calls in others.into_iter().chain(slow) {
            assert!(!is_aside(calls), "{calls}");
        }
    }

    #[tokio::test]
    async fn a_call_that_is_queued_at_shutdown_is_known_not_to_have_run() {
        let logins = Logins::default();
        let mut queue = logins.1.lock().await.take().unwrap();
        let address = ([127, 0, 0, 1], 1).into();
        let login = LocalLogin {
            logins: &logins,
            side_logins: &logins,
            login: Login {
                address,
                local_address: address,
                credentials: None,
            },
        };
        let limits = CallLimits {
            reply_bytes: 1,
            refuses_writes: false,
            no_touch: false,
            blocking: Duration::ZERO,
        };
        let stop = async { drop(queue.recv().await) };
        let (called, ()) = tokio::join!(login.call_once(Vec::new(), limits), stop);
        assert_eq!(called.err(), Some(STOPPING));
    }
}
