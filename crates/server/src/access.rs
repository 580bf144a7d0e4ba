//! The connection side of access control: `ACL LOG`, the audit log, and disconnecting clients whose user has changed. Users and checks
//! are in [`coordinator::acl`].

pub(crate) mod audit;
pub(crate) mod log;
pub(crate) mod revoke;

use coordinator::acl::{Catalog, User};

/// Whether the command is well-formed and the user is allowed to run it.
pub(crate) fn may_run(user: &User, catalog: &Catalog, args: &[&[u8]]) -> bool {
    let spec = catalog.by_name(args[0]).and_then(|it| it.check(args).ok());
    spec.is_some_and(|spec| user.check(spec, args).is_ok())
}
