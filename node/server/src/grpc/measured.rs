//! The methods that have metrics.

use quorate_member::rpc::{Rpc, Shape};

/// The path and `grpc_type` label of every measured method. The metrics create a series for each at startup.
pub const METHODS: &[(&str, &str)] = MEASURED.0.split_at(MEASURED.1).0;

/// An array that begins with [`METHODS`], and their number. A constant cannot use iterators.
const MEASURED: ([(&str, &str); Rpc::ALL.len()], usize) = {
    let (mut methods, mut count, mut rpcs) = ([("", ""); _], 0, Rpc::ALL);
    while let [rpc, rest @ ..] = rpcs {
        if rpc.row().is_measured {
            methods[count] = (rpc.path(), grpc_type(rpc.row().shape));
            count += 1;
        }
        rpcs = rest;
    }
    (methods, count)
};

const fn grpc_type(shape: Shape) -> &'static str {
    match shape {
        Shape::Unary => "unary",
        Shape::ServerStream => "server_stream",
        Shape::BidiStream => "bidi_stream",
    }
}

/// Returns the index of `path` in [`METHODS`].
///
/// # Panics
/// Panics if `path` is not listed. In a const context, that is a compile error.
pub(super) const fn method_index(path: &str) -> usize {
    let mut index = 0;
    loop {
        let (known, path) = (METHODS[index].0.as_bytes(), path.as_bytes());
        let mut equal = 0;
        while equal < known.len() && equal < path.len() && known[equal] == path[equal] {
            equal += 1;
        }
        if equal == known.len() && equal == path.len() {
            return index;
        }
        index += 1;
    }
}
