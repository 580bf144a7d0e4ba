//! CONFIG: settings of the node and of the cluster under Redis's names.

pub(super) mod parameters;

use coordinator::settings::{Changes, UserChange, change, change_at};
use coordinator::{Replicas, refusals};
use engine::settings::check_db_count;
use engine::{Reply, Role, Spec, Traits, glob};
use runtime::Core;

use super::argument::{SYNTAX, bulk, shown};
use super::{ADMINISTRATION, CONTAINER, SessionCommand, help_of, run_subcommand, specs};
use crate::session::{Deferred, Session};
use crate::settings::check_protection;
use crate::settings::output_limits::{self, OutputLimits};
use crate::settings::table::{self, SETTINGS, Setting};
use crate::shared::{CoreServer, Shared};

use parameters::{PARAMETERS, Parameter, Set};

const SUBCOMMAND: Spec = Spec {
    since: "2.0.0",
    ..ADMINISTRATION
};

pub(super) const COMMANDS: &[SessionCommand] = &[SessionCommand {
    spec: Spec {
        name: "config",
        since: "2.0.0",
        summary: "Reads and changes settings.",
        subcommands: &specs::<{ SUBCOMMANDS.len() }>(SUBCOMMANDS),
        traits: Traits::AWAITS_LOAD,
        ..CONTAINER
    },
    run: |session, args| run_subcommand(SUBCOMMANDS, session, args),
}];

const SUBCOMMANDS: &[SessionCommand] = &[
    SessionCommand {
        spec: Spec {
            name: "config|get",
            arity: -3,
            summary: "Returns the settings whose names match any of the patterns.",
            complexity: "O(N), N being the number of settings",
            syntax: "parameter [parameter ...]",
            traits: Traits::RUNS_WHILE_LOADING.with(Traits::REPORTS),
            ..SUBCOMMAND
        },
        run: get,
    },
    help_of("config|help", "server"),
    SessionCommand {
        spec: Spec {
            name: "config|resetstat",
            arity: 2,
            summary: "Sets the counters of INFO to zero.",
            complexity: "O(1)",
            ..SUBCOMMAND
        },
        run: reset_stat,
    },
    SessionCommand {
        spec: Spec {
            name: "config|rewrite",
            arity: 2,
            since: "2.8.0",
            summary: "Confirms that all changes by CONFIG SET survive a restart; fails if maxclients was changed.",
            complexity: "O(1)",
            ..SUBCOMMAND
        },
        run: rewrite,
    },
    SessionCommand {
        spec: Spec {
            name: "config|set",
            arity: -4,
            summary: "Changes settings atomically for the whole cluster.",
            complexity: "O(N), N being the number of settings given",
            syntax: "parameter value [parameter value ...]",
            role: Role::SetConfig,
            ..SUBCOMMAND
        },
        run: set,
    },
];

/// The target of a `CONFIG` parameter name.
#[derive(Clone, Copy)]
enum Known {
    /// A parameter of this node only.
    Node(&'static Parameter),
    /// A setting of the whole cluster.
    Cluster(&'static Setting),
}

/// Whether CONFIG knows the name.
pub(crate) fn is_parameter(name: &[u8]) -> bool {
    Known::of(name).is_some()
}

impl Known {
    fn of(name: &[u8]) -> Option<Known> {
        let of_node = PARAMETERS
            .iter()
            .find(|parameter| parameter.name.as_bytes().eq_ignore_ascii_case(name));
        let of_cluster = || table::by_name(name).map(Known::Cluster);
        of_node.map(Known::Node).or_else(of_cluster)
    }

    fn value(self, shared: &Shared) -> String {
        match self {
            Known::Node(parameter) => (parameter.get)(shared),
            // Only the password's hash is stored.
            Known::Cluster(setting) if setting.name == "requirepass" => {
                let password = shared.settings.password();
                password.map_or_else(String::new, |_| HIDDEN.into())
            }
            Known::Cluster(setting) if setting.name == output_limits::NAME => {
                let config = &shared.config;
                let own =
                    OutputLimits::configured(config.output_limit_bytes, config.pubsub_limit_bytes);
                shared.settings.output_limits().or(own).to_string()
            }
            Known::Cluster(setting) => shared.settings.text(setting),
        }
    }
}

/// All parameter names, including former ones.
fn names() -> impl Iterator<Item = &'static str> {
    let of_node = PARAMETERS.iter().map(|parameter| parameter.name);
    let of_cluster = SETTINGS
        .iter()
        .flat_map(|setting| [setting.name, setting.older_name]);
    of_node.chain(of_cluster).filter(|name| !name.is_empty())
}

/// The placeholder for a password. Setting it changes nothing, so that the output of `CONFIG GET *` can be set again.
const HIDDEN: &str = "(hidden)";

fn get(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let mut found: Vec<Vec<u8>> = Vec::new();
    let mut add = |name: &[u8]| {
        if found.iter().all(|there| !there.eq_ignore_ascii_case(name)) {
            found.push(name.to_vec());
        }
    };
    for pattern in &args[2..] {
        if pattern.iter().any(|byte| b"*?[".contains(byte)) {
            let pattern = pattern.to_ascii_lowercase();
            match glob::filter(&pattern, names(), |name| name.as_bytes()) {
                Ok(names) => names.iter().for_each(|name| add(name.as_bytes())),
                Err(refusal) => return refusal,
            }
        } else if Known::of(pattern).is_some() {
            // A name without wildcards comes back as it was written.
            add(pattern);
        }
    }
    let pairs = found.into_iter().filter_map(|name| {
        let value = Known::of(&name)?.value(&session.shared);
        Some((bulk(name), bulk(value)))
    });
    Reply::Map(pairs.collect())
}

/// A validated change of settings or users.
pub(crate) struct Configure {
    /// The reply on success.
    reply: Reply<'static>,
    cluster: Changes,
    user: Option<UserChange>,
    /// A new `maxclients`, for this node only.
    max_clients: Option<usize>,
}

impl Configure {
    /// Changes for the whole cluster.
    pub(crate) fn of(cluster: Changes, reply: Reply<'static>) -> Configure {
        Configure {
            reply,
            cluster,
            user: None,
            max_clients: None,
        }
    }

    /// A change of a user.
    pub(crate) fn of_user(user: UserChange) -> Configure {
        Configure {
            user: Some(user),
            ..Configure::of(Vec::new(), Reply::Ok)
        }
    }

    /// The changes for the whole cluster.
    pub(crate) fn changes(&self) -> &Changes {
        &self.cluster
    }

    /// Applies all changes, or none.
    pub(crate) async fn execute(self, server: &CoreServer) -> Reply<'static> {
        let changed = change_cluster(&server.core, &server.shared, self.cluster, self.user).await;
        if changed != Reply::Ok {
            return changed;
        }
        if let Some(most) = self.max_clients {
            server.shared.set_max_clients(most);
        }
        self.reply
    }
}

async fn change_cluster(
    core: &Core,
    shared: &Shared,
    changes: Changes,
    user: Option<UserChange>,
) -> Reply<'static> {
    match (user, core.shards()) {
        (None, _) if changes.is_empty() => Reply::Ok,
        (_, 0) => refusals::no_shards(&core.unavailable()),
        (Some(user), shards) => user.apply(core, shards, &shared.users).await,
        // A value of `client-output-buffer-limit` may name only some client classes, so it is merged with the stored value. The change is
        // retried if the settings have changed meanwhile, so that the other classes keep their latest limits.
        (None, shards)
            if let Some(at) = changes.iter().position(|it| it.0 == output_limits::NAME) =>
        {
            loop {
                let (known, mut changes) = (core.store().settings(), changes.clone());
                let stored = OutputLimits::of(known.get(output_limits::NAME));
                let merged = OutputLimits::of(changes[at].1.as_deref()).or(stored);
                changes[at].1 = Some(merged.to_string().into_bytes());
                if let Some(reply) = change_at(core, shards, Some(&known), &changes).await {
                    break reply;
                }
            }
        }
        (None, shards) => change(core, shards, &core.store().settings(), &changes).await,
    }
}

pub(super) fn set(session: &mut Session, args: &[&[u8]]) -> Reply<'static> {
    let (pairs, []) = args[2..].as_chunks::<2>() else {
        return SYNTAX;
    };
    let mut change = Configure::of(Vec::new(), Reply::Ok);
    for (index, &[name, value]) in pairs.iter().enumerate() {
        let Some(known) = Known::of(name) else {
            return Reply::error(format_args!(
                "ERR Unknown option or number of arguments for CONFIG SET - '{}'",
                shown(name)
            ));
        };
        let is_double = pairs[..index]
            .iter()
            .any(|[there, _]| there.eq_ignore_ascii_case(name));
        let prepared = match is_double {
            true => Err("duplicate parameter".into()),
            false => change.add(known, value, &session.shared),
        };
        if let Err(why) = prepared {
            return Reply::error(format_args!(
                "ERR CONFIG SET failed (possibly related to argument '{}') - {why}",
                shown(&name.to_ascii_lowercase())
            ));
        }
    }
    session.defer_reply(Deferred::Configure(change))
}

impl Configure {
    /// Adds a change, or returns the reason why it is refused.
    fn add(&mut self, known: Known, value: &[u8], shared: &Shared) -> Result<(), String> {
        let format = shared.store().format();
        let parameter = match known {
            Known::Cluster(setting) => {
                if value != HIDDEN.as_bytes() || known.value(shared) != HIDDEN {
                    let text = setting.form.read(value)?;
                    check_db_count(
                        setting.name,
                        Some(text.as_bytes()),
                        shared.settings.db_count(),
                    )?;
                    let allowed = setting.check_format(format);
                    // The current value is accepted, so that the output of `CONFIG GET *` can be set again.
                    if text != known.value(shared) {
                        allowed?;
                        check_protection(setting.name, &text, shared.cluster().voters)?;
                    } else if allowed.is_err() {
                        return Ok(());
                    }
                    if setting.name == "requirepass" {
                        self.cluster.push(shared.users.with_password(&text));
                        self.cluster.push(shared.users.requirepass(&text));
                    } else {
                        self.cluster
                            .push((setting.name.to_owned(), Some(text.into_bytes())));
                    }
                }
                return Ok(());
            }
            Known::Node(parameter) => parameter,
        };
        match parameter.set {
            Set::MaxClients => {
                self.max_clients = Some(parameters::max_clients(shared, value)?);
                Ok(())
            }
            _ if !parameter.differs(shared, value) => Ok(()),
            Set::AtStart(key) => Err(format!(
                "it can only be set at startup; set {key} in the configuration"
            )),
            Set::Never(why) => Err(why.to_owned()),
        }
    }
}

/// `CONFIG REWRITE`. It writes nothing, because the cluster's settings are already durable. It fails if a restart would lose a change: that
/// of `maxclients`, or of a setting that the node's `redis.conf` or command line sets at every start.
fn rewrite(session: &mut Session, _: &[&[u8]]) -> Reply<'static> {
    let shared = &session.shared;
    let overridden = shared.config.initial_settings.overridden(&shared.settings);
    if !overridden.is_empty() {
        return Reply::error(format_args!(
            "ERR the next start resets {}: edit the redis.conf or the command line, which the node never rewrites",
            overridden.join(", ")
        ));
    }
    match session.shared.max_clients() {
        most if most == session.shared.config.max_clients => Reply::Ok,
        most => Reply::error(format_args!(
            "ERR maxclients lasts only until this node stops: set redis.max_clients = {most} in its configuration; \
             all other settings are already saved"
        )),
    }
}

fn reset_stat(session: &mut Session, _: &[&[u8]]) -> Reply<'static> {
    session.shared.metrics.reset();
    Reply::Ok
}
