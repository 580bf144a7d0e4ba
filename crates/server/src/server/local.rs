//! Clients without a socket, for front ends on other threads.
//!
//! Each runs an ordinary [`Session`] on the first core, so it gets the same ACL checks, order, statistics and slow log as a
//! connection. Dropping it is a hang-up. `maxclients` does not refuse it: its front end has its own limit.

use std::cell::Cell;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use commands::Reply;
use coordinator::refusals;
use resp::{Limits, Parser};
use tokio::sync::{Mutex, mpsc};
use tokio::time::Instant;

use super::Server;
use crate::clients::Client;
use crate::session::handlers::authenticate;
use crate::session::{Asked, Session, Step};
use crate::shared::CoreServer;

const BACKLOG: usize = 256;
const STOPPING: &str = "TRYAGAIN the node is stopping; nothing was executed";
const NO_ROOM: &str = "TRYAGAIN unsent responses take too much memory; nothing was executed";
const BLOCKED_TOO_LONG: &str = "TRYAGAIN not executed: the request has blocked for as long as it may; send it again to keep waiting";
const PROTECTED: &str =
    "DENIED no password is set, so only clients on this machine are served; set redis.password";
const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";

/// What a local client logs in with.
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
    /// All replies together. Beyond it the call fails, unless the client has written: its further commands are refused then.
    pub reply_bytes: usize,
    /// The front end has no memory for replies that it must not drop, so writes are refused.
    pub refuses_writes: bool,
    /// This long after the call began, commands that are still blocked get `TRYAGAIN`.
    pub blocking: Duration,
}

/// Why a local client has ended. Some of its commands may have run.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// See [`CallLimits::reply_bytes`].
    #[error("the replies exceed {} MiB", .0 >> 20)]
    TooLarge(usize),
    /// By `CLIENT KILL`, a change of its user, a buffer limit or shutdown.
    #[error("the server closed the session")]
    Closed,
}

type Call = (Vec<u8>, CallLimits);
type Output = Result<Vec<u8>, CallError>;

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
    /// [`CallError`].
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
    /// [`CallError`].
    pub async fn messages(&mut self) -> Output {
        let output;
        (output, self.has_written) = self.outputs.recv().await.ok_or(CallError::Closed)?;
        output
    }

    /// Whether a command may have written, so that its reply cannot be asked for again.
    pub fn has_written(&self) -> bool {
        self.has_written
    }
}

struct Login {
    address: SocketAddr,
    local_address: SocketAddr,
    credentials: Option<Credentials>,
    outcome: tokio::sync::oneshot::Sender<Result<LocalClient, &'static str>>,
}

/// The queue of new local clients for the first core.
pub(crate) struct Logins(mpsc::Sender<Login>, Mutex<Option<mpsc::Receiver<Login>>>);

impl Default for Logins {
    fn default() -> Logins {
        let (sender, receiver) = mpsc::channel(BACKLOG);
        Logins(sender, Mutex::new(Some(receiver)))
    }
}

impl Server {
    /// Opens a client on behalf of `address`, which has connected to `local_address`.
    ///
    /// # Errors
    /// The Redis error for wrong credentials, protected mode or shutdown.
    pub async fn connect(
        &self,
        address: SocketAddr,
        local_address: SocketAddr,
        credentials: Option<Credentials>,
    ) -> Result<LocalClient, &'static str> {
        let is_local =
            address.ip().to_canonical().is_loopback() || address.ip() == local_address.ip();
        if !is_local && !self.shared().needs_password() {
            return Err(PROTECTED);
        }
        let (outcome, client) = tokio::sync::oneshot::channel();
        let login = Login {
            address,
            local_address,
            credentials,
            outcome,
        };
        self.logins.0.send(login).await.map_err(|_| STOPPING)?;
        client.await.map_err(|_| STOPPING)?
    }
}

/// Admits local clients on this core. Once the future is dropped, they are refused.
pub(crate) async fn accept(core: Rc<CoreServer>, logins: Arc<Logins>) {
    let shared = &core.shared;
    let mut logins = logins.1.lock().await.take().expect("only one core accepts");
    while let Some(login) = logins.recv().await {
        let client = shared.clients.add(
            login.address,
            login.local_address,
            -1,
            shared.now(),
            usize::MAX,
        );
        let client = client.expect("there is no limit");
        client.described().library_name = "http".into();
        let session = Session::new(
            Arc::clone(shared),
            Arc::clone(&client),
            Arc::clone(&core.stats),
        );
        let core = Rc::clone(&core);
        tokio::task::spawn_local(async move {
            serve(session, login, &core).await;
            core.shared.clients.remove(client.id);
        });
    }
}

async fn serve(mut session: Session, login: Login, core: &CoreServer) {
    if login
        .credentials
        .is_some_and(|credentials| !log_in(&mut session, &credentials))
    {
        return drop(login.outcome.send(Err(WRONG_PASSWORD)));
    }
    let ((calls, mut inbox), (outbox, outputs)) = (mpsc::channel(1), mpsc::channel(1));
    // If the caller has gone, this closes the channels.
    drop(login.outcome.send(Ok(LocalClient {
        calls,
        outputs,
        has_written: false,
    })));
    let client = session.client();
    let link = Link {
        client: &client,
        outbox,
    };
    loop {
        // Anything sent to another client would pass for the reply to its next call.
        let is_listening = client.flags.monitoring.get() || client.subscriptions() != [0; 3];
        let output = tokio::select! {
            biased;
            () = link.closed() => return,
            Some((input, limits)) = inbox.recv() => run(&mut session, &input, limits, &link, core).await,
            () = client.pushed(), if is_listening => {
                let mut messages = Vec::new();
                client.take_pushes(&mut messages);
                if messages.is_empty() {
                    continue;
                }
                Ok(messages)
            }
        };
        let output_bytes = output.as_ref().map_or(0, Vec::len);
        core.stats.note_output(output_bytes);
        client.counters.output_bytes.add(output_bytes);
        let has_ended = output.is_err();
        if link
            .unless_closed(link.outbox.send((output, session.replies.are_kept)))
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
            // A password may contain a colon, and no part of one may reach the logs as a user name.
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

/// What a socket is to a connection.
struct Link<'c> {
    client: &'c Client,
    outbox: mpsc::Sender<(Output, bool)>,
}

impl Link<'_> {
    async fn closed(&self) {
        tokio::select! {
            // Waiting consumes the signal, which later waits need too.
            () = self.client.killed() => self.client.kill(),
            () = self.outbox.closed() => {}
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
    core.stats.note_input(input.len());
    link.client.note_read(input.len());
    if limits.refuses_writes {
        session.state.fence.raise(Reply::error(NO_ROOM));
    }
    let too_large = || {
        let mib = limits.reply_bytes >> 20;
        format!(
            "TRYAGAIN not executed: the replies before it exceed {mib} MiB; send the rest in another request"
        )
    };
    loop {
        let mut consumed = 0;
        let step = session.take_commands(input, &mut consumed, &mut output, core);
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
            Step::Ask(Asked::Exec(_)) if refusal.is_some() => return Err(CallError::Closed),
            Step::Ask(_) if let Some(refusal) = refusal => {
                session.answer_asked(&refusals::reply(refusal), taken, &mut output);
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
                            session.note_hang_up();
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
                let is_cut_short = Cell::new(false);
                let over = async {
                    let over = tokio::time::timeout_at(deadline, link.client.wait_over(timeout));
                    over.await.unwrap_or_else(|_| {
                        is_cut_short.set(true);
                        Reply::error(BLOCKED_TOO_LONG)
                    })
                };
                let has_reply = tokio::select! {
                    biased;
                    has_reply = session.wait_for_keys(&mut batch, &core.core, over) => has_reply,
                    () = link.outbox.closed() => return Err(CallError::Closed),
                };
                if !has_reply {
                    batch.refuse_wait(Reply::error(KILLED));
                } else if is_cut_short.get() && !batch.is_served() {
                    session.state.fence.raise(Reply::error(BLOCKED_TOO_LONG));
                }
                session.calls.has_waited();
                session.answer(batch, taken, &mut output, core);
            }
            Step::Ask(asked @ Asked::Replicas(_)) => {
                let _blocked = link.client.block();
                let blocked_in = session.block_in_last_command();
                let reply = link.unless_closed(Box::pin(asked.carry_out(core))).await?;
                drop(blocked_in);
                session.calls.has_waited();
                session.answer_asked(&reply, taken, &mut output);
            }
            Step::Ask(asked) => {
                let reply = Box::pin(session.carry_out(asked, core)).await;
                session.answer_asked(&reply, taken, &mut output);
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
            Step::Flush | Step::AwaitRoom { .. } => {}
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
        replies.append(&mut output);
        if input.is_empty() {
            session.state.fence.lower();
            return Ok(replies);
        }
    }
}
