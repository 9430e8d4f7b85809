//! Tools that explain a failed run: they shrink it, find the time of its cause, and show it as a web page or as text.

pub(crate) mod page;
pub(crate) mod shrink;
pub(crate) mod story;
pub(crate) mod view;
