//! What others see of a session's calls, and how a pause holds them up: MONITOR, the audit log, ACL LOG, tracking, CLIENT PAUSE.

use std::sync::Arc;

use base::{Db, lock};
use commands::{Categories, Flags, Role, Spec, Traits};
use coordinator::Batch;
use resp::Protocol;

use super::Session;
use super::handlers::{self, called};
use crate::access::audit;
use crate::access::log::Entry;
use crate::clients::Client;
use crate::clients::pause::Paused;
use crate::messaging::tracking::{InvalidationBatch, Tracked, TrackingOptions};
use crate::settings::Number;

impl Session {
    /// Shows a call to those who see all.
    #[cold]
    pub(super) fn show(&self, args: &[&[u8]]) {
        let shared = &self.shared;
        // What runs scripts is shown before what those call.
        let is_hidden = |spec: &Spec| {
            spec.flags.contains(Flags::SKIP_MONITOR)
                && !spec.categories.contains(Categories::SCRIPTING)
                || spec.flags.contains(Flags::ADMIN)
        };
        if called(args).is_some_and(|spec| !is_hidden(spec)) {
            let address = self.client.address;
            shared
                .monitors
                .show(args, &address, self.state.db, Some(shared.store()));
        }
    }

    /// Logs the call if it is an administrative action.
    #[cold]
    pub(super) fn audit(&self, spec: &Spec, args: &[&[u8]], is_refused: bool) {
        if self.client.flags.is_loader.get() {
            return;
        }
        let is_database = |word: &[u8]| {
            let number = str::from_utf8(word).ok().and_then(|it| it.parse().ok());
            number.is_some_and(|it: u64| Db::among(self.shared.settings.db_count(), it).is_some())
        };
        let call = audit::Call {
            spec,
            args,
            user: self.state.access.user().name(),
            client: &self.client,
            is_queued: self.in_transaction(),
            is_refused: is_refused || audit::is_malformed(spec, args, is_database),
        };
        if let Some((class, text)) = self.shared.audit.command(&call, handlers::is_parameter) {
            self.shared.store().note_audited(class, text);
        }
    }

    /// The commands of this client that must wait.
    #[inline]
    pub(super) fn paused(&self) -> Paused {
        if self.client.flags.throttled.get() {
            return Paused::All;
        }
        match self.shared.pause.state(|| self.shared.now()) {
            paused if paused != Paused::Nothing && !self.client.flags.is_loader.get() => paused,
            _ => Paused::Nothing,
        }
    }

    /// Adds an entry to `ACL LOG`.
    pub(crate) fn note_denied(
        &self,
        reason: &'static str,
        object: &[u8],
        user: &str,
        in_multi: bool,
    ) {
        let shared = &self.shared;
        let entry = Entry {
            count: 1,
            reason,
            context: if in_multi { "multi" } else { "toplevel" },
            object: object.to_vec(),
            user: user.to_owned(),
            id: 0,
            created_at: shared.now(),
            at: shared.now(),
            client: handlers::client_line(&self.client, shared),
        };
        let most = shared.settings.number(Number::AcllogMaxLen);
        lock(&shared.acl_log).add(entry, usize::try_from(most).unwrap_or(usize::MAX));
    }

    /// Logs the coordinator's last denial, if there is one.
    pub(super) fn log_denial(&mut self, in_multi: bool) {
        if let Some(denial) = self.state.access.take_denial() {
            let user = self.state.access.user().name();
            self.note_denied(denial.reason, &denial.object, user, in_multi);
        }
    }

    /// Sets the options of client-side caching, or turns it off.
    pub(crate) fn track(
        &mut self,
        options: Option<TrackingOptions>,
        redirect: Option<Arc<Client>>,
    ) {
        let (caller, client) = (&mut self.state.caller, &self.client);
        caller.marks_writes = options.as_ref().filter(|it| it.no_loop).map(|_| client.id);
        caller.tracks = options.as_ref().is_some_and(|it| it.prefixes.is_none());
        let (old, tracking) = (self.tracked.take(), &self.shared.tracking);
        self.tracked = options.map(|it| Tracked::begin(old, tracking, client, it, redirect));
        if self.tracked.is_none() {
            client.flags.reading.set(false);
        }
    }

    /// Makes the shards' invalidations for a batch arrive as those of one server. The result must live while the batch runs.
    #[inline]
    pub(crate) fn batch_invalidations(&self, batch: &mut Batch) -> Option<InvalidationBatch> {
        (self.shared.tracking.any() && batch.mark_transaction(self.client.id))
            .then(|| InvalidationBatch::begin(&self.shared.tracking, self.client.id))
    }

    /// The client is told when what it is about to read changes.
    #[cold]
    pub(super) fn note_keys(&mut self, args: &[&[u8]]) {
        let in_transaction = self.in_transaction();
        let (Some(tracked), Some(spec)) = (&mut self.tracked, called(args)) else {
            return;
        };
        let tracked = &mut tracked.options;
        let notes = tracked.notes();
        // It holds for one command, or for one transaction.
        let spares_it = spec.has(Traits::KEEPS_CACHING);
        let is_over = !in_transaction || matches!(spec.role, Role::Exec | Role::Discard);
        if !spares_it && is_over {
            tracked.caching = false;
        }
        // It runs at its place, but what comes behind it is noted before that.
        if in_transaction && spec.role == Role::Caching {
            tracked.caching |= tracked.takes_caching(args[2]);
        }
        let keys = || spec.keys_of(args).map(|(place, _)| args[place]);
        if notes && spec.categories.contains(Categories::SCRIPTING) {
            self.client.flags.reading.set(true);
            self.observe_scripts().add(keys());
        } else if notes && spec.flags.contains(Flags::READONLY) {
            self.shared.tracking.note(&self.client, keys());
        }
    }

    /// All that was asked for is answered. What a transaction is to read is read when it runs.
    pub(crate) fn note_answered(&self) {
        if self.tracked.is_some() && !self.in_transaction() {
            self.client.flags.reading.set(false);
            if self.scripts.as_ref().is_some_and(|scripts| scripts.clear()) {
                self.shared.tracking.record_changes(&self.client, false);
            }
            self.shared.limit_tracked_keys();
        }
    }

    /// Whether others have something sent to the client.
    pub(crate) fn gets_pushes(&self) -> bool {
        !self.subscriptions.is_empty()
            || self.monitoring.is_some()
            || self.tracked.is_some()
            // It is woken when the node is cut off.
            || matches!(self.origin, super::Origin::Referred)
            // Another client may redirect what it is told.
            || self.replies.protocol == Protocol::Resp3
    }

    /// Whether the command has to wait.
    #[cold]
    pub(super) fn waits_for(&self, pause: Paused, args: &[&[u8]]) -> bool {
        let writes = |spec: &Spec, args: &[&[u8]]| match spec.role {
            Role::Eval | Role::EvalSha | Role::Fcall => {
                !spec.flags.contains(Flags::READONLY) && !self.declares_no_writes(spec, args)
            }
            _ => spec.flags.contains(Flags::WRITE) || spec.has(Traits::PAUSED_AS_WRITE),
        };
        match called(args) {
            // A Sentinel is not the server that was paused.
            _ if self.is_on_sentinel_port() => false,
            _ if pause == Paused::All => true,
            Some(spec) if spec.role == Role::Exec => self.state.any_queued(writes),
            // Queueing changes nothing yet.
            Some(spec) => !self.in_transaction() && writes(spec, args),
            None => false,
        }
    }

    /// Any replica on this node that has the code knows its flags.
    fn declares_no_writes(&self, spec: &Spec, args: &[&[u8]]) -> bool {
        let store = self.shared.store();
        (0..store.shards())
            .filter_map(|shard| store.read_for_status(shard))
            .any(|keyspace| commands::declares_no_writes(&keyspace, spec.role, args))
    }
}
