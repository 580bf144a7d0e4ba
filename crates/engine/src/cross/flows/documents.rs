//! JSON.MGET and JSON.MSET: each shard evaluates the paths of its own keys, so no document is copied between shards.

use command_spec::Reply;
use command_spec::routing::by_key;
use command_spec::split::Gather;
use handlers::json::CHECK_MSET;

use super::{Call, Flow};

impl Call<'_, '_> {
    pub(super) fn get_documents(&mut self) -> Flow {
        let (keys, path) = self.args.split_at(self.args.len() - 1);
        let mut replies = Vec::new();
        for part in by_key(keys, 1, self.run.slots) {
            let args = [&part.args, path].concat();
            replies.push((part.places, self.run.call(self.command, self.db, &args)?));
        }
        Ok(Gather::InOrder.gather(replies, 0))
    }

    /// No shard writes unless all can. The error is that of the first triple that fails, as on one shard.
    pub(super) fn set_documents(&mut self) -> Flow {
        if self.args.len() % 3 != 1 {
            return Ok(self.command.spec.arity_error());
        }
        let (parts, mut failures) = (by_key(self.args, 3, self.run.slots), Vec::new());
        for part in &parts {
            let args = [&[CHECK_MSET.spec.name.as_bytes()], &part.args[1..]].concat();
            if let Reply::Array(failure) = checked!(self.run.call(&CHECK_MSET, self.db, &args)?)
                && let [Reply::Integer(number), error] = &failure[..]
            {
                failures.push((part.places.get(*number as usize), error.clone()));
            }
        }
        if let Some((_, error)) = failures.into_iter().min_by_key(|(position, _)| *position) {
            return Ok(error);
        }
        for part in &parts {
            self.run
                .stage(part.shard, self.command, self.db, &part.args)?;
        }
        Ok(Reply::Ok)
    }
}
