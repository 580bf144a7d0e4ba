//! The user of one connection, and the check of each of its commands.

use std::sync::Arc;

use commands::permission::{Denied, refused_option};
use commands::{Command, Flags, Reply, Spec};

use super::{User, Users};
use crate::refusals::text;

/// See the module.
pub struct Access {
    user: Arc<User>,
    /// The [`Users::version`] at which `user` was looked up.
    version: u64,
    authenticated: bool,
    unrestricted: bool,
    /// See [`Access::note_probe`].
    probes: bool,
    denial: Option<Box<Denial>>,
}

/// A failed check, for `ACL LOG`.
#[derive(Debug)]
pub struct Denial {
    /// `command`, `key` or `channel`.
    pub reason: &'static str,
    /// Its name.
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
        if let Some(last) = commands::with_one_destination(spec, args)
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

    /// The client tries commands to learn what kind of server this is, and would take a reply to `SENTINEL` for proof of a Sentinel.
    /// Other clients keep that command under `-@admin` and `-@dangerous`.
    pub fn note_probe(&mut self) {
        self.probes = true;
    }

    /// The user.
    pub fn user(&self) -> &User {
        &self.user
    }

    /// The same, for a call that outlasts the round.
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

    /// For a client within the node's own process, which stays the default user and needs no password.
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

    /// Picks up changes of the user; call it before each round. Returns false if the user was deleted.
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
            // StackExchange.Redis begins with CONFIG GET, which no Sentinel has.
            self.probes |= spec.flags.contains(Flags::ADMIN);
            self.denial = refused.denial.map(Box::new);
            Err(refused.reply)
        })
    }

    /// The last denial, once.
    pub fn take_denial(&mut self) -> Option<Box<Denial>> {
        self.denial.take()
    }

    /// For a restricted user's script: the command that wraps it, and the permissions by which every replica checks its calls.
    #[inline(always)]
    pub(crate) fn guard(&self, command: &Command) -> Option<(&'static Command, Vec<u8>)> {
        if self.unrestricted {
            return None;
        }
        Some((commands::guard_of(command)?, self.user.encode_permissions()))
    }
}
