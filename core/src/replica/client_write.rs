//! A client's write on its way to a proposal. It may wait for a feature level, and for a leader's window.

use super::queue::Write;
use crate::RequestId;
use crate::auth::Author;
use crate::format::codec;
use crate::operation::Operation;

/// A client's write that has no sequence number yet.
#[derive(Clone, Debug)]
pub(super) struct ClientWrite {
    id: RequestId,
    author: Author,
    operation: Operation,
    size: usize,
}

impl ClientWrite {
    pub(super) fn new(id: RequestId, author: Author, operation: Operation) -> Self {
        Self { id, author, size: codec::encoded_len(&operation), operation }
    }

    pub(super) fn id(&self) -> RequestId {
        self.id
    }

    /// Returns the encoded size of the operation.
    pub(super) fn size(&self) -> usize {
        self.size
    }

    pub(super) fn into_parts(self) -> (RequestId, Author, Operation) {
        (self.id, self.author, self.operation)
    }

    pub(super) fn operation(&self) -> &Operation {
        &self.operation
    }
}

impl Write for ClientWrite {
    fn bytes(&self) -> u64 {
        self.size as u64
    }
}
