//! Reports a session's commands to `MONITOR`, the audit log and `ACL LOG`.

use base::{Db, lock};
use engine::{Categories, Flags, Spec};

use super::Session;
use super::handlers::{self, called};
use crate::access::audit;
use crate::access::log::Entry;
use crate::settings::Number;

impl Session {
    /// Reports a command to the monitors of all nodes.
    #[cold]
    pub(super) fn feed_monitors(&self, args: &[&[u8]]) {
        let shared = &self.shared;
        // EVAL and FCALL have `SKIP_MONITOR`, but are reported here so that they precede the commands of their scripts.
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

    /// Adds the denial of the session's last failed ACL check to `ACL LOG`, if there is one.
    pub(super) fn log_denial(&mut self, in_multi: bool) {
        if let Some(denial) = self.state.access.take_denial() {
            let user = self.state.access.user().name();
            self.note_denied(denial.reason, &denial.object, user, in_multi);
        }
    }
}
