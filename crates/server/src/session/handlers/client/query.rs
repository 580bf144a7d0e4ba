//! CLIENT LIST and CLIENT KILL, on all nodes.
//!
//! The caller's node runs the command on its own clients and sends the arguments to the others, which do the same. A node that
//! is down contributes nothing. One that does not answer in time causes an error.

use coordinator::message::{ClientAction, ClientsAnswer, Message};
use engine::Reply;
use runtime::Store;

use super::filters::{Action, Filters};
use super::list::{append_line, node_name};
use crate::session::handlers::argument::{is, number, refusal, verbatim};
use crate::session::{Deferred, Session};
use crate::shared::Shared;

/// The size limit of one node's lines.
const LIST_BYTES: usize = 32 << 20;

/// A call that has run on this node, and is yet to run on the others.
pub(crate) struct ClientsQuery {
    message: Vec<u8>,
    result: Outcome,
}

enum Outcome {
    /// The lines of each node.
    Listed(Vec<String>),
    Killed(u64),
    /// The count for the old form, `CLIENT KILL address`.
    KilledByAddress(u64),
}

pub(super) fn list(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let filters = match parse(Action::List, args, session) {
        Ok(filters) => filters,
        Err(refusal) => return refusal,
    };
    match list_here(&filters, Some(session.client().id), &session.shared) {
        // On the cluster port, list only this node's clients: a Redis Cluster client sends the command to each node itself.
        Ok(lines) if session.is_on_cluster_port() => Outcome::Listed(vec![lines]).into_reply(),
        Ok(lines) => reply_or_forward(session, &filters, args, Outcome::Listed(vec![lines])),
        Err(text) => Reply::error(text),
    }
}

pub(super) fn kill(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let filters = match parse(Action::Kill, args, session) {
        Ok(filters) => filters,
        Err(refusal) => return refusal,
    };
    let (caller, shared) = (session.client(), &session.shared);
    // A client id identifies the node that serves the client, so no filters need to be sent.
    if let Some(id) = filters
        .only_id()
        .filter(|id| shared.clients.is_elsewhere(*id))
    {
        return session.defer_reply(Deferred::Client(ClientAction::Kill, id));
    }
    let kills_caller = !filters.skips_caller && filters.pass(&caller, shared);
    let killed = kill_here(&filters, Some(caller.id), shared) + u64::from(kills_caller);
    if kills_caller {
        session.replies.closing = Some("it was killed by its own command");
    }
    let result = match args.len() {
        3 => Outcome::KilledByAddress(killed),
        _ => Outcome::Killed(killed),
    };
    reply_or_forward(session, &filters, args, result)
}

fn parse<'a>(
    action: Action,
    args: &[&'a [u8]],
    session: &Session,
) -> Result<Filters<'a>, Reply<'static>> {
    let filters = Filters::parse(action, &args[2..], session.shared.settings.db_count())?;
    filters.check_users(&session.shared)?;
    Ok(filters)
}

/// Replies with this node's result, or forwards the query so that the other nodes add theirs.
fn reply_or_forward(
    session: &mut Session,
    filters: &Filters<'_>,
    args: &[&[u8]],
    result: Outcome,
) -> Reply<'static> {
    if !session.shared.store().has_peers() || !filters.reaches_others(&session.shared) {
        return result.into_reply();
    }
    let message = Message::Clients(args[1..].to_vec()).encode();
    session.defer_reply(Deferred::Clients(ClientsQuery { message, result }))
}

/// Answers [`Message::Clients`]: runs another node's `CLIENT LIST` or `CLIENT KILL` on this node's clients. `args` starts at the
/// subcommand.
pub(crate) fn answer_clients(args: &[&[u8]], shared: &Shared) -> Vec<u8> {
    let (action, options) = match args {
        [name, options @ ..] if is(name, "list") => (Action::List, options),
        [name, options @ ..] if is(name, "kill") && !options.is_empty() => (Action::Kill, options),
        _ => return Vec::new(),
    };
    let Ok(filters) = Filters::parse(action, options, base::Db::COUNT_MAX) else {
        let text = format!(
            "ERR node {} does not know these filters; upgrade it",
            node_name(shared)
        );
        return ClientsAnswer::Error(&text).encode();
    };
    match action {
        Action::Kill => ClientsAnswer::Killed(kill_here(&filters, None, shared)).encode(),
        Action::List => match list_here(&filters, None, shared) {
            Ok(lines) => ClientsAnswer::Lines(&lines).encode(),
            Err(text) => ClientsAnswer::Error(&text).encode(),
        },
    }
}

/// The lines of this node's clients, or the text of an error reply.
fn list_here(
    filters: &Filters<'_>,
    caller: Option<u64>,
    shared: &Shared,
) -> Result<String, String> {
    let (node, mut lines) = (node_name(shared), String::new());
    let skipped = caller.filter(|_| filters.skips_caller);
    for client in shared.clients.list() {
        if Some(client.id) != skipped && filters.pass(&client, shared) {
            append_line(&client, &node, shared, &mut lines);
        }
        if lines.len() > LIST_BYTES {
            return Err(format!(
                "ERR the client list of node {node} exceeds 32 MiB; narrow it with filters"
            ));
        }
    }
    Ok(lines)
}

/// Kills this node's matching clients, except the caller, which must get its reply first.
fn kill_here(filters: &Filters<'_>, caller: Option<u64>, shared: &Shared) -> u64 {
    let mut clients = shared.clients.list();
    clients.retain(|client| Some(client.id) != caller && filters.pass(client, shared));
    clients
        .iter()
        .for_each(|client| shared.clients.kill(client));
    clients.len() as u64
}

impl ClientsQuery {
    pub(crate) async fn execute(mut self, store: &Store) -> Reply<'static> {
        let answers = match (store.ask_all(&self.message).await, &self.result) {
            (Ok(answers), _) => answers,
            (Err(silent), Outcome::Listed(_)) => return silent.read_refusal(),
            (Err(silent), _) => return silent.write_refusal(),
        };
        for answer in answers {
            match (ClientsAnswer::decode(&answer), &mut self.result) {
                (Some(ClientsAnswer::Error(text)), _) => return Reply::error(text),
                (Some(ClientsAnswer::Lines(lines)), Outcome::Listed(all)) => all.push(lines.into()),
                (
                    Some(ClientsAnswer::Killed(count)),
                    Outcome::Killed(sum) | Outcome::KilledByAddress(sum),
                ) => {
                    *sum = sum.saturating_add(count);
                }
                _ => {}
            }
        }
        self.result.into_reply()
    }
}

impl Outcome {
    fn into_reply(self) -> Reply<'static> {
        match self {
            Outcome::Listed(mut nodes) => {
                // Sort, so that the reply has the same order whichever node was asked.
                nodes.sort_unstable();
                verbatim(nodes.concat())
            }
            Outcome::Killed(count) => number(count),
            Outcome::KilledByAddress(0) => refusal("ERR No such client"),
            Outcome::KilledByAddress(_) => Reply::Ok,
        }
    }
}
