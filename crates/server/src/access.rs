//! The connection side of access control: `ACL LOG`, and disconnecting clients whose user has changed. Users and checks are in
//! [`coordinator::acl`].

pub(crate) mod audit;
mod log;
mod revoke;

use std::sync::LazyLock;

use coordinator::acl::Catalog;

pub(crate) use crate::clients::blocked::BlockedCall;
pub(crate) use crate::clients::logins::{Confirmations, Login, confirm_logins, keep_in_touch};
pub(crate) use log::{AclLog, Context, Entry};
pub(crate) use revoke::{Departures, revoke};

/// The commands that rules can name.
pub(crate) static CATALOG: LazyLock<Catalog> =
    LazyLock::new(|| Catalog::new(crate::session::handlers::all().map(|command| &command.spec)));
