//! The memory of this process.

pub(crate) mod job_gate;
pub(crate) mod limit;
pub(crate) mod purge;
