//! Admits connections to one core, and hands them on when another core is to serve them.

use std::rc::Rc;
use std::sync::Arc;

use base::ShardId;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::outbox::Outbox;
use super::{Connection, Moving};
use crate::ports::port::Accepted;
use crate::ports::stream::Stream;
use crate::session::Session;
use crate::shared::CoreServer;

const DENIED: &[u8] = b"-DENIED Piccolo is in protected mode: it listens on a non-loopback address without a password, so it accepts \
    only local clients. Set redis.password (--requirepass), or set redis.bind_host to 127.0.0.1. On a trusted network, you can \
    turn redis.protected_mode off (--protected-mode no).\r\n";

/// The channels to the cores of a node.
pub(crate) type Cores = Vec<UnboundedSender<Arrival>>;

/// A connection that a core is to serve from now on.
pub(crate) enum Arrival {
    /// A newly accepted connection, with its sequence number.
    New(Accepted, usize, OwnedSemaphorePermit),
    /// A connection from the in-process importer with which a new node loads the data of a Redis.
    Loader(Accepted),
    /// A connection that another core served before.
    Moved(Box<Moving>),
}

/// Starts a task for each connection that arrives at one core.
pub(crate) struct Acceptor {
    server: Rc<CoreServer>,
    cores: Cores,
    outbox: Rc<Outbox>,
    /// The single permit that this core's TLS handshakes share. It lets only one of them proceed per round of the event loop, so that a
    /// storm of connections cannot delay heartbeats and other clients.
    handshake_permit: Semaphore,
}

impl Acceptor {
    pub(crate) fn new(server: Rc<CoreServer>, cores: Cores) -> Rc<Acceptor> {
        Rc::new(Acceptor {
            outbox: Outbox::start(Rc::clone(&server)),
            server,
            cores,
            handshake_permit: Semaphore::new(1),
        })
    }

    /// Serves an accepted connection, or refuses it with an error reply.
    pub(crate) fn start(
        self: &Rc<Self>,
        accepted: Accepted,
        number: usize,
        permit: OwnedSemaphorePermit,
    ) {
        self.server.stats.note_connection();
        let shared = &self.server.shared;
        let Accepted {
            stream,
            address,
            local_address,
            descriptor,
        } = accepted;
        let stream = match stream.attach() {
            Ok(stream) => stream,
            Err(error) => return tracing::debug!(%error, "cannot register a client's socket"),
        };
        let is_local =
            address.ip().to_canonical().is_loopback() || address.ip() == local_address.ip();
        if shared.config.protected && !is_local && !shared.needs_password() {
            return self.refuse(stream, DENIED, permit);
        }
        let most = shared.max_clients();
        let Some(client) =
            shared
                .clients
                .add(address, local_address, descriptor, shared.now(), most)
        else {
            return self.refuse(stream, b"-ERR max number of clients reached\r\n", permit);
        };
        let mut session = Session::new(Arc::clone(shared), client, Arc::clone(&self.server.stats));
        session.detect_origin();
        if stream.is_encrypted() {
            session.client().flags.encrypted.set(true);
            tokio::task::spawn_local(Rc::clone(self).serve_tls(stream, number, session));
        } else {
            self.serve(Connection::new(stream, number, session));
        }
    }

    /// Serves the importer of this process, which needs no password and is not limited by `maxclients`.
    pub(crate) fn start_loader(self: &Rc<Self>, accepted: Accepted) {
        let (shared, address) = (&self.server.shared, accepted.address);
        let stream = match accepted.stream.attach() {
            Ok(stream) => stream,
            Err(error) => return tracing::warn!(%error, "cannot register the importer's socket"),
        };
        let client = (shared.clients).add(
            address,
            address,
            accepted.descriptor,
            shared.now(),
            usize::MAX,
        );
        let client = client.expect("there is no limit");
        client.flags.is_loader.set(true);
        let mut session = Session::new(Arc::clone(shared), client, Arc::clone(&self.server.stats));
        session.detect_origin();
        session.state.access.waive_password();
        // The importer's `WAITAOF` must cover the writes of its other connections.
        let shards = 0..shared.store().shards() as u32;
        session.state.written.extend(shards.map(ShardId));
        self.serve(Connection::new(
            stream,
            session.client().id as usize,
            session,
        ));
    }

    /// During its handshake, the client already counts against `maxclients` and can be killed.
    async fn serve_tls(self: Rc<Self>, mut stream: Stream, number: usize, session: Session) {
        let client = session.client();
        tokio::select! {
            biased;
            () = client.killed() => {}
            outcome = stream.handshake(&self.handshake_permit) => match outcome {
                Ok(()) => return self.serve(Connection::new(stream, number, session)),
                Err(error) => self.server.shared.audit.handshake_failed(client.address, &error),
            },
        }
        self.server.shared.clients.remove(client.id);
    }

    /// Sends the error `why` and closes the connection. `permit` is one of the listener's, which limit the open files of connections that
    /// are not admitted yet. A TLS client may stall its handshake, so its refusal takes a `tls_refusals` permit and frees the listener's
    /// permit. If there is none left, the connection is closed without the error.
    fn refuse(
        self: &Rc<Self>,
        stream: Stream,
        why: &'static [u8],
        mut permit: OwnedSemaphorePermit,
    ) {
        self.server.stats.note_rejected();
        if stream.is_encrypted() {
            let Ok(own) = Arc::clone(&self.server.shared.tls_refusals).try_acquire_owned() else {
                return;
            };
            permit = own;
        }
        let acceptor = Rc::clone(self);
        tokio::task::spawn_local(async move {
            if let Err(error) = stream.refuse(why, &acceptor.handshake_permit).await {
                tracing::debug!(%error, "cannot send a refused client the reason");
            }
            drop(permit);
        });
    }

    /// Serves a connection that another core served before.
    pub(crate) fn take_over(self: &Rc<Self>, moving: Moving) {
        let id = moving.session.client().id;
        match moving.arrive(Arc::clone(&self.server.stats)) {
            Ok(connection) => self.serve(connection),
            Err(error) => {
                tracing::warn!(client = id, %error, "lost a client while moving it to another thread");
                self.server.shared.clients.remove(id);
            }
        }
    }

    fn serve(self: &Rc<Self>, connection: Connection) {
        let acceptor = Rc::clone(self);
        tokio::task::spawn_local(async move {
            let id = connection.session.client().id;
            let moved = match connection.serve(&acceptor.server, &acceptor.outbox).await {
                None => false,
                Some(moving) => {
                    let target =
                        &acceptor.cores[acceptor.server.shared.placement.core_of(moving.number)];
                    // The receiver is dropped only when the node stops.
                    target.send(Arrival::Moved(Box::new(moving))).is_ok()
                }
            };
            if !moved {
                acceptor.server.shared.clients.remove(id);
            }
        });
    }
}
