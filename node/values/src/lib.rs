//! Turns stored values into text, compares such texts, and turns an edited text back into a value.
//! `quoratectl` and the web console share this code, which is
//! not part of Quorate's stable API.
//!
//! Any client may have written a value. The work on it is therefore limited by the constants in `tree.rs`, and the
//! text has no control characters except for newlines and tabs.

mod cbor;
mod compare;
mod decode;
mod diff;
mod draft;
mod json;
mod protobuf;
mod schema;
mod text;
mod tree;
mod wire;
mod yaml;

pub use compare::{Block, Part, compare};
pub use decode::{Decoded, Format, ManagedFields, decode, decode_start, decode_within, is_binary_object};
pub use diff::{Line, diff};
pub use draft::Notation;
pub use text::is_control;
pub use tree::{ITEMS_MAX, VALUE_BYTES_MAX};
