//! The types that describe memory limits: budgets, eviction policies, and the sizes of hot and cold data.

pub(crate) mod budget;
pub(crate) mod eviction;
pub(crate) mod tiers;
