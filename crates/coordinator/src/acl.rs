//! Users and their permissions, by the rules of Redis 7.
//!
//! A [`User`] has passwords and selectors. Each selector allows some commands on some keys and channels, and a call is allowed
//! if one selector allows all of it. Users are shown and stored as the rules that create them ([`User::describe`]).

mod access;
mod allowed;
mod password;
mod selector;
mod user;
mod users;

pub use access::{Access, Denial, Refused};
pub use allowed::Catalog;
pub use password::Password;
pub use selector::Selector;
pub use user::User;
pub use users::{DEFAULT, Users, setting_of};
