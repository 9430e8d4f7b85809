//! Tools that explain a failed run: they shrink it, find the time of its cause, and render it as a web page.

pub mod page;
pub mod shrink;
pub mod story;
