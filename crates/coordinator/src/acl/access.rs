//! The user of one connection, and the check of each of its commands.

use std::sync::Arc;

use engine::permission::{Denied, refused_option};
use engine::{Command, Flags, Reply, Spec};

use super::{User, Users};
use crate::refusals::text;

/// The authentication state and permissions of one connection.
pub struct Access {
    user: Arc<User>,
    /// The [`Users::version`] at which `user` was looked up.
    version: u64,
    authenticated: bool,
    unrestricted: bool,
    /// The client probes commands to detect the server type, so its `SENTINEL` calls are checked strictly; see [`Access::note_probe`].
    probes: bool,
    denial: Option<Box<Denial>>,
}

/// A failed check, for `ACL LOG`.
#[derive(Debug)]
pub struct Denial {
    /// `command`, `key` or `channel`.
    pub reason: &'static str,
    /// The name of the denied command, key or channel.
    pub object: Vec<u8>,
}

/// A call that a user's rules do not allow.
#[derive(Debug)]
pub struct Refused {
    /// The error for the client.
    pub reply: Reply<'static>,
    /// The entry for `ACL LOG`, if the error has one.
    pub denial: Option<Denial>,
}

impl Refused {
    /// `None` if the call is allowed; `spec` is the result of [`Spec::check`].
    pub fn of(user: &User, spec: &'static Spec, args: &[&[u8]]) -> Option<Refused> {
        if let Some(last) = engine::with_one_destination(spec, args)
            && let Some(refused) = Refused::of(user, spec, &last)
        {
            return Some(refused);
        }
        let (reason, object) = match user.check(spec, args).err()? {
            Denied::Command => ("command", spec.name.as_bytes()),
            Denied::Key(position) => ("key", args[position]),
            Denied::Channel(position) => ("channel", args[position]),
            Denied::Pattern(option) => {
                return Some(Refused {
                    reply: Reply::Error(refused_option(option).into()),
                    denial: None,
                });
            }
        };
        let action = match reason {
            "command" => format!("run the '{}' command", spec.name),
            _ => format!("access one of the {reason}s used as arguments"),
        };
        Some(Refused {
            reply: Reply::error(format_args!(
                "NOPERM this user has no permissions to {action}"
            )),
            denial: Some(Denial {
                reason,
                object: object.to_vec(),
            }),
        })
    }
}

impl Access {
    pub(crate) fn new(users: &Users) -> Access {
        let version = users.version();
        let user = users.default_user();
        Access {
            authenticated: user.is_open(),
            unrestricted: user.is_unrestricted(),
            user,
            version,
            probes: false,
            denial: None,
        }
    }

    /// Records that the client probes commands to detect the server type, and would take a reply to `SENTINEL` as proof of a Sentinel. Its
    /// `SENTINEL` calls are then checked strictly. Other clients may use that command even if their user has `-@admin` or `-@dangerous`.
    pub fn note_probe(&mut self) {
        self.probes = true;
    }

    /// The connection's current user.
    pub fn user(&self) -> &User {
        &self.user
    }

    /// A shared handle to the current user, for a call that outlasts this pass over the connection's input.
    pub fn shared_user(&self) -> Arc<User> {
        Arc::clone(&self.user)
    }

    /// Whether the client has authenticated, or need not.
    #[inline]
    pub fn is_authenticated(&self) -> bool {
        self.authenticated
    }

    pub(crate) fn is_unrestricted(&self) -> bool {
        self.unrestricted
    }

    /// Authenticates an in-process client as the default user, without a password.
    pub fn waive_password(&mut self) {
        self.authenticated = true;
    }

    /// Switches to a user. Wrong credentials return false and change nothing.
    pub fn authenticate(&mut self, users: &Users, name: &str, password: &[u8]) -> bool {
        let Some(user) = users.get(name).filter(|user| user.accepts(password)) else {
            return false;
        };
        self.authenticated = true;
        self.set_user(user);
        true
    }

    /// Picks up changes of the user; call it before each pass over the connection's input. Returns false if the user was deleted.
    #[inline]
    pub fn refresh(&mut self, users: &Users) -> bool {
        // Read before the lookup, so that no change in between is missed.
        let version = users.version();
        if version != self.version {
            let Some(user) = users.get(self.user.name()) else {
                return false;
            };
            self.version = version;
            self.set_user(user);
        }
        true
    }

    fn set_user(&mut self, user: Arc<User>) {
        self.authenticated |= user.is_open();
        self.unrestricted = user.is_unrestricted();
        self.user = user;
    }

    /// Checks a call; `spec` is the result of [`Spec::check`].
    ///
    /// # Errors
    /// `NOAUTH` or `NOPERM`; see also [`Access::take_denial`].
    #[inline]
    pub fn check(&mut self, spec: &'static Spec, args: &[&[u8]]) -> Result<(), Reply<'static>> {
        if !self.authenticated && !spec.flags.contains(Flags::NO_AUTH) {
            return Err(text("NOAUTH Authentication required."));
        }
        if self.unrestricted {
            Ok(())
        } else {
            self.check_rules(spec, args)
        }
    }

    #[cold]
    fn check_rules(&mut self, spec: &'static Spec, args: &[&[u8]]) -> Result<(), Reply<'static>> {
        Refused::of(&self.user, spec, args).map_or(Ok(()), |refused| {
            if !self.probes && self.user.may_discover(spec) {
                return Ok(());
            }
            // A denied admin command also marks the client as probing (see `note_probe`): StackExchange.Redis begins with CONFIG GET, which
            // a client that expects a Sentinel would not send.
            self.probes |= spec.flags.contains(Flags::ADMIN);
            self.denial = refused.denial.map(Box::new);
            Err(refused.reply)
        })
    }

    /// Takes the denial of the last failed check.
    pub fn take_denial(&mut self) -> Option<Box<Denial>> {
        self.denial.take()
    }

    /// If a restricted user calls a script, returns the internal command to wrap the call in, and the user's encoded permissions. Every
    /// replica checks the script's calls against those.
    #[inline(always)]
    pub(crate) fn guard(&self, command: &Command) -> Option<(&'static Command, Vec<u8>)> {
        if self.unrestricted {
            return None;
        }
        Some((engine::guard_of(command)?, self.user.encode_permissions()))
    }
}
