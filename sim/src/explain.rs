//! Tools that explain a failed run: they shrink it, find the time of its cause, and render it as a web page.

pub(crate) mod page;
pub(crate) mod shrink;
pub(crate) mod story;
