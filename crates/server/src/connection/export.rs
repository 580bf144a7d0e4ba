//! A connection that receives an RDB file.

use std::io;
use std::time::Duration;

use engine::Reply;
use tokio::time::timeout;

use super::Serving;
use crate::session::export::Export;

/// A client that reads nothing for this long is disconnected, which releases the snapshot files.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);
/// How often the connection is marked as active, so that the `timeout` setting does not close it.
const ACTIVE_EVERY: Duration = Duration::from_millis(500);

impl Serving<'_, '_, '_> {
    /// Sends the earlier replies in `output`, then the file. Returns the error reply if there is no file; otherwise the
    /// connection must be closed.
    pub(super) async fn export(
        &mut self,
        export: Export,
        output: Vec<u8>,
    ) -> io::Result<Option<Reply<'static>>> {
        let (client, shared) = (self.client, &self.server.shared);
        let stay_active = async {
            loop {
                tokio::time::sleep(ACTIVE_EVERY).await;
                client.note_activity(shared.now());
            }
        };
        tokio::select! {
            outcome = self.send_file(export, output) => outcome,
            never = stay_active => never,
        }
    }

    async fn send_file(
        &mut self,
        export: Export,
        output: Vec<u8>,
    ) -> io::Result<Option<Reply<'static>>> {
        if !output.is_empty() && !self.send(&output).await? {
            return Ok(None);
        }
        let mut chunks = match export.start(&self.server.core).await {
            Ok(chunks) => chunks,
            Err(refusal) => return Ok(Some(refusal)),
        };
        loop {
            let next = tokio::select! {
                () = self.killed.as_mut() => None,
                next = chunks.recv() => next,
            };
            match next {
                Some(Ok(bytes)) if timeout(STALL_TIMEOUT, self.send(&bytes)).await?? => {}
                Some(Err(refusal)) => return Ok(Some(refusal)),
                _ => return Ok(None),
            }
        }
    }
}
