//! Decides which commands of a session wait for the end of `CLIENT PAUSE`. All of them also wait while the client is *throttled*, because
//! it has flooded the audit log.

use engine::{Flags, Role, Spec, Traits};

use super::Session;
use super::handlers::called;
use crate::clients::pause::Paused;

impl Session {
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

    /// Whether the command must wait for the end of the pause.
    #[cold]
    pub(super) fn waits_for(&self, pause: Paused, args: &[&[u8]]) -> bool {
        let writes = |spec: &Spec, args: &[&[u8]]| match spec.role {
            Role::Eval | Role::EvalSha | Role::Fcall => {
                !spec.flags.contains(Flags::READONLY) && !self.declares_no_writes(spec, args)
            }
            _ => spec.flags.contains(Flags::WRITE) || spec.has(Traits::PAUSED_AS_WRITE),
        };
        match called(args) {
            // As in Redis, a pause of the server does not affect its Sentinel.
            _ if self.is_on_sentinel_port() => false,
            _ if pause == Paused::All => true,
            Some(spec) if spec.role == Role::Exec => self.state.any_queued(writes),
            // Queueing changes nothing yet.
            Some(spec) => !self.in_transaction() && writes(spec, args),
            None => false,
        }
    }

    /// Whether the script or function has the `no-writes` flag. Any local replica that has its code knows that.
    fn declares_no_writes(&self, spec: &Spec, args: &[&[u8]]) -> bool {
        let store = self.shared.store();
        (0..store.shards())
            .filter_map(|shard| store.read_for_status(shard))
            .any(|keyspace| engine::declares_no_writes(&keyspace, spec.role, args))
    }
}
