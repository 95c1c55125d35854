//! Fixtures that the tests of other modules use.

pub(crate) mod samples;
