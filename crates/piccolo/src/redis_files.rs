//! The data of a Redis that ran in the directory of a new node.

use std::path::{Path, absolute};

use base::shell_word;
use tracing::warn;

use crate::config::{Config, Node};
use crate::logging::{self, Output};

/// Logs each of Redis's data files with the command that imports it at `address`. `own` is the node's directory.
pub(crate) fn report(config: &Config, own: &Path, address: &str) {
    let mut directories = vec![&*config.node.data_dir, own];
    // Redis's default is the working directory.
    if config.node.data_dir == Node::default().data_dir {
        directories.push(Path::new("."));
    }
    let names = config.redis_data_files();
    for directory in directories {
        let paths = names.iter().flat_map(|name| absolute(directory.join(name)));
        for (index, path) in paths.filter(|path| path.exists()).enumerate() {
            let choice = if index == 0 {
                ""
            } else {
                " instead, if Redis ran with `appendonly no`"
            };
            let message = format!(
                "found Redis data in {}, which a new node does not load; to import it{choice}, run: piccolo import {} --address {}",
                path.display(),
                shell_word(&path.to_string_lossy()),
                shell_word(address),
            );
            warn!("{message}");
            if config.log.file.is_some() {
                logging::print(Output::Stderr, &format!("warning: {message}"));
            }
        }
    }
}
