//! Who a session is, and what it may do.

use std::borrow::Cow;
use std::sync::Arc;

use commands::permission::Denied;
use commands::{Command, Flags, Reply, Spec};

use super::transaction::QueuedCalls;
use super::{Outcome, Session, Taking};
use crate::acl::{Context, Entry, User};
use crate::{loading, session_commands};

const NO_KEY: Reply<'static> = Reply::Error(Cow::Borrowed(
    "NOPERM this user has no permissions to access one of the keys used as arguments",
));
const NO_CHANNEL: Reply<'static> = Reply::Error(Cow::Borrowed(
    "NOPERM this user has no permissions to access one of the channels used as arguments",
));

const NOAUTH: Reply<'static> = Reply::Error(Cow::Borrowed("NOAUTH Authentication required."));

impl Session {
    /// Whether the client has shown the password, or need not.
    pub(crate) fn is_authenticated(&mut self) -> bool {
        if !self.authenticated {
            // The password may have been taken away since the client connected.
            self.authenticated = self.user.is_open();
        }
        self.authenticated
    }

    /// The record that the call falls under, or why it may not run.
    #[inline]
    pub(super) fn check(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
    ) -> Result<&'static Spec, Reply<'static>> {
        let checked = self.check_call(spec, args);
        self.accepted = checked.is_ok();
        if checked.is_err() {
            self.count_rejected(spec, args);
        }
        checked
    }

    #[inline]
    pub(super) fn check_call(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
    ) -> Result<&'static Spec, Reply<'static>> {
        let spec = spec.check(args)?;
        self.check_listening(spec)?;
        if !self.authenticated && !spec.flags.contains(Flags::NO_AUTH) && !self.is_authenticated() {
            return Err(NOAUTH);
        }
        if !self.unrestricted {
            self.check_access(spec, args)?;
        }
        if self.is_loading && !loading::allows(spec.name) {
            return Err(loading::LOADING);
        }
        Ok(spec)
    }

    /// A browser that was led here must not be able to say anything: the connection ends without
    /// an answer.
    pub(super) fn end_http(&mut self, taking: &mut Taking<'_>) -> Outcome {
        if !taking.batch.is_empty() {
            return Outcome::Later;
        }
        self.shared.note_attack(self.client.address());
        self.closing = Some("it sent an HTTP request");
        Outcome::Replied
    }

    pub(crate) fn user(&self) -> &User {
        &self.user
    }

    /// From now on the session is that user's.
    pub(crate) fn become_user(&mut self, user: Arc<User>) {
        self.unrestricted = user.is_unrestricted();
        user.name().clone_into(&mut self.client.described().user);
        self.user = user;
    }

    /// Some user has changed, perhaps this one.
    #[cold]
    pub(super) fn look_up_user(&mut self) {
        // Before the look, so that no change between the two is missed.
        self.users_version = self.shared.users.version();
        match self.shared.users.get(self.user.name()) {
            Some(user) => self.become_user(user),
            None => self.closing = Some("its user was removed"),
        }
    }

    /// Refuses a call that the user may not make.
    #[cold]
    pub(super) fn check_access(
        &self,
        spec: &'static Spec,
        args: &[&[u8]],
    ) -> Result<(), Reply<'static>> {
        let Err(denied) = self.user.check(spec, args) else {
            return Ok(());
        };
        let name = self.user.name();
        Err(match denied {
            Denied::Command => {
                self.note_denied("command", spec.name.as_bytes(), name);
                Reply::error(format_args!(
                    "NOPERM this user has no permissions to run the '{}' command",
                    spec.name
                ))
            }
            Denied::Key(place) => {
                self.note_denied("key", args[place], name);
                NO_KEY
            }
            Denied::Channel(place) => {
                self.note_denied("channel", args[place], name);
                NO_CHANNEL
            }
            Denied::Pattern(option) => {
                Reply::Error(Cow::Owned(commands::permission::refused_option(option)))
            }
        })
    }

    /// Takes a command on data that the user may use.
    #[inline]
    pub(super) fn take_checked(
        &mut self,
        command: &'static Command,
        args: &[&[u8]],
        taking: &mut Taking<'_>,
    ) -> Outcome {
        if !self.unrestricted
            && let Some(guard) = commands::guard_of(command)
        {
            return self.take_guarded(guard, args, taking);
        }
        self.take_data(command, args, taking)
    }

    /// Takes a call that runs a script, of a user whom rules hold back: what it may do goes with the call.
    #[cold]
    fn take_guarded(
        &mut self,
        guard: &'static Command,
        args: &[&[u8]],
        taking: &mut Taking<'_>,
    ) -> Outcome {
        let permissions = self.user.encode_permissions();
        let before = [guard.spec.name.as_bytes(), &permissions];
        self.take_data(guard, &[&before, args].concat(), taking)
    }

    /// The same as [`Session::check_queued`] for commands of the connection.
    pub(super) fn check_queued_calls(&self, queued: &QueuedCalls) -> Result<(), Reply<'static>> {
        if self.unrestricted {
            return Ok(());
        }
        queued.iter().try_for_each(|(_, args)| {
            let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
            match session_commands::by_name(args[0]) {
                Some(command) => self.check_access(command.spec.check(&args)?, &args),
                None => Ok(()),
            }
        })
    }

    /// Refuses what was queued if the user may no longer do all of it: its rules may have changed since. Gives what is to run
    /// instead, if rules hold the user back: scripts have to know them.
    pub(super) fn check_queued(
        &self,
        mut queued: &[u8],
    ) -> Result<Option<Vec<u8>>, Reply<'static>> {
        if self.unrestricted {
            return Ok(None);
        }
        let mut args = Vec::new();
        let mut guarded = Vec::with_capacity(queued.len());
        while !queued.is_empty()
            && let Ok((command, db)) = commands::log::decode(&mut queued, &mut args)
        {
            self.check_access(command.spec.check(&args)?, &args)?;
            match commands::guard_of(command) {
                Some(guard) => {
                    let permissions = self.user.encode_permissions();
                    let args = [&[permissions.as_slice()], &*args].concat();
                    commands::log::encode(&mut guarded, guard.id, db, &args);
                }
                None => commands::log::encode(&mut guarded, command.id, db, &args[1..]),
            }
        }
        Ok(Some(guarded))
    }

    /// A user was denied something, for ACL LOG.
    pub(crate) fn note_denied(&self, reason: &'static str, object: &[u8], user: &str) {
        let shared = &self.shared;
        let context = match self.in_transaction() {
            true => Context::Multi,
            false => Context::TopLevel,
        };
        let entry = Entry {
            count: 1,
            reason,
            context,
            object: object.to_vec(),
            user: user.to_owned(),
            at: shared.now(),
            client: session_commands::client_line(&self.client, shared.now()),
        };
        let most = shared
            .settings
            .number(crate::settings::Number::AcllogMaxLen);
        shared
            .acl_log()
            .add(entry, usize::try_from(most).unwrap_or(usize::MAX));
    }
}
