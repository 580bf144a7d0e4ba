//! The node that this front end runs on, as its owner describes it.

pub(crate) mod admin;
pub(crate) mod loading;
