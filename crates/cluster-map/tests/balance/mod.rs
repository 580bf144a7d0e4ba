//! The balancer against a model of a cluster: whatever happens, it comes to an end, and all is where it
//! belongs.

mod chaos;
mod model;
mod placement;
mod scenarios;
