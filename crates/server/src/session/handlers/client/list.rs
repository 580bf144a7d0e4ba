//! The lines of CLIENT LIST and CLIENT INFO.

use std::fmt::Write;

use engine::Reply;

use crate::clients::Client;
use crate::session::Session;
use crate::session::handlers::argument::verbatim;
use crate::shared::Shared;

/// `CLIENT INFO`. Some client libraries reject unknown fields here, so `node` is only in `CLIENT LIST`.
pub(super) fn info(session: &mut Session, _: &[&[u8]]) -> Reply<'static> {
    let client = session.client();
    let mut text = line(&client, &session.shared);
    if !capabilities(&client).is_empty() {
        text = format!("{text} capa={}", capabilities(&client));
    }
    verbatim(text + "\n")
}

/// The name of this node as one word.
pub(super) fn node_name(shared: &Shared) -> String {
    let name = &shared.facts.node_name;
    name.replace(
        |letter: char| letter.is_whitespace() || letter.is_control(),
        "_",
    )
}

/// Appends a line of CLIENT LIST.
pub(super) fn append_line(client: &Client, node: &str, shared: &Shared, text: &mut String) {
    let (line, capabilities) = (line(client, shared), capabilities(client));
    writeln!(text, "{line} capa={capabilities} node={node}")
        .expect("writing to a String does not fail");
}

pub(super) fn capabilities(client: &Client) -> &'static str {
    if client.info().follows_redirects {
        "r"
    } else {
        ""
    }
}

/// Redis's letters for the state of a client, in its order.
pub(super) fn flags(client: &Client, shared: &Shared) -> String {
    let redirect = client.redirect();
    let is_broken = redirect > 0 && !shared.clients.has(redirect as u64);
    let info = client.info();
    let flags = [
        (client.flags.monitoring.get(), 'O'),
        (client.subscriptions() != [0; 3], 'P'),
        (client.queued() >= 0, 'x'),
        (client.is_blocked(), 'b'),
        (redirect >= 0, 't'),
        (is_broken, 'R'),
        (info.broadcast, 'B'),
        // Only the clients of the Unix socket have no port.
        (client.local_address.port() == 0, 'U'),
        (info.read_only, 'r'),
        (info.no_evict, 'e'),
        (info.no_touch, 'T'),
    ];
    let set = flags.into_iter().filter(|(is_set, _)| *is_set);
    let set: String = set.map(|(_, flag)| flag).collect();
    if set.is_empty() { "N".into() } else { set }
}

/// Redis's fields for one client, without a line end. Fields that a node does not track per client are 0.
pub(crate) fn line(client: &Client, shared: &Shared) -> String {
    let (now, info) = (shared.now(), client.info().clone());
    let [sub, psub, ssub] = client.subscriptions();
    let command = match info.last_command {
        "" => "NULL",
        name => name,
    };
    let (counters, waiting) = (&client.counters, client.waiting_bytes());
    let (input, queued_bytes) = (counters.query_bytes.get(), counters.queued_bytes.get());
    format!(
        "id={id} addr={address} laddr={local_address} fd={fd} name={name} age={age} idle={idle} \
         flags={flags} db={db} sub={sub} psub={psub} ssub={ssub} multi={multi} watch={watch} qbuf={input} qbuf-free=0 \
         argv-mem=0 multi-mem={queued_bytes} rbs=0 rbp=0 obl=0 oll={lists} omem={waiting} tot-mem={memory} events=r \
         cmd={command} user={user} redir={redirect} resp={resp} lib-name={library} lib-ver={library_version} \
         io-thread={thread} tot-net-in={net_in} tot-net-out={net_out} tot-cmds={commands} read-events={reads} \
         avg-pipeline-len-sum={pipelined} avg-pipeline-len-cnt={pipelines} omem-shared=0 omem-unshared={waiting}",
        id = client.id,
        address = client.address,
        local_address = client.local_address,
        fd = client.descriptor,
        name = info.name,
        age = now.since(client.since).as_secs(),
        idle = now.since(client.active()).as_secs(),
        flags = flags(client, shared),
        db = counters.db.get(),
        multi = client.queued(),
        watch = counters.watched_keys.get(),
        redirect = client.redirect(),
        lists = u8::from(waiting > 0),
        memory = waiting as u64 + input + queued_bytes,
        user = info.user,
        resp = if info.resp3 { 3 } else { 2 },
        library = info.library_name,
        library_version = info.library_version,
        thread = counters.thread.get(),
        net_in = counters.input_bytes.get(),
        net_out = counters.output_bytes.get(),
        commands = counters.commands.get(),
        reads = counters.reads.get(),
        pipelined = counters.pipelined.get(),
        pipelines = counters.pipelines.get(),
    )
}
