//! Encodes a large reply in pieces. Each key-value pair is freed once it is encoded, so the reply is in memory only once.

use std::any::Any;
use std::mem::take;

use prost::Message;
use quorate_api::etcdserverpb::response_op::Response;
use quorate_api::{etcdserverpb as pb, mvccpb};

use super::message::Reply;

/// The size of a piece, unless a single pair is larger.
pub(super) const PIECE_BYTES: usize = 256 << 10;
/// The maximum size of a field's number and length.
const FIELD_HEAD_BYTES: usize = 11;

// Field numbers in `rpc.proto`.
const RANGE_KVS: u8 = 2;
const DELETE_PREV_KVS: u8 = 3;
const TXN_RESPONSES: u8 = 3;
const OP_RANGE: u8 = 1;
const OP_DELETE: u8 = 3;
const OP_TXN: u8 = 4;

/// Returns pieces that together hold `prefix` and the protobuf encoding of `reply`.
pub(super) fn encode(prefix: &[u8], mut reply: Box<dyn Reply>) -> Vec<Vec<u8>> {
    let mut pieces = Pieces(Vec::new());
    pieces.room(prefix.len()).extend(prefix);
    let any: &mut dyn Any = &mut *reply;
    if let Some(range) = any.downcast_mut() {
        pieces.range(take(range));
    } else if let Some(delete) = any.downcast_mut() {
        pieces.delete(take(delete));
    } else if let Some(txn) = any.downcast_mut() {
        pieces.txn(take(txn));
    } else {
        pieces.whole(&*reply);
    }
    pieces.0
}

struct Pieces(Vec<Vec<u8>>);

impl Pieces {
    /// Returns a piece with room for `bytes`.
    fn room(&mut self, bytes: usize) -> &mut Vec<u8> {
        if self.0.last().is_none_or(|last| last.capacity() - last.len() < bytes) {
            self.0.last_mut().into_iter().for_each(Vec::shrink_to_fit);
            self.0.push(Vec::with_capacity(PIECE_BYTES.max(bytes + FIELD_HEAD_BYTES)));
        }
        self.0.last_mut().expect("there is a piece")
    }

    fn whole(&mut self, message: &dyn Reply) {
        message.encode(self.room(message.encoded_len()));
    }

    /// Appends `message` as the field with this `number`. `body` appends the message's own fields.
    fn field<M: Message>(&mut self, number: u8, message: M, body: fn(&mut Self, M)) {
        const LENGTH_DELIMITED: u8 = 2;
        let piece = self.room(FIELD_HEAD_BYTES);
        piece.push(number << 3 | LENGTH_DELIMITED);
        prost::encode_length_delimiter(Message::encoded_len(&message), piece).expect("a vector can grow");
        body(self, message);
    }

    fn pairs(&mut self, number: u8, pairs: Vec<mvccpb::KeyValue>) {
        for pair in pairs {
            self.field(number, pair, |pieces, pair| pieces.whole(&pair));
        }
    }

    fn range(&mut self, mut range: pb::RangeResponse) {
        self.whole(&pb::RangeResponse { header: range.header.take(), ..Default::default() });
        self.pairs(RANGE_KVS, take(&mut range.kvs));
        self.whole(&range);
    }

    fn delete(&mut self, mut delete: pb::DeleteRangeResponse) {
        let pairs = take(&mut delete.prev_kvs);
        self.whole(&delete);
        self.pairs(DELETE_PREV_KVS, pairs);
    }

    fn txn(&mut self, mut txn: pb::TxnResponse) {
        let responses = take(&mut txn.responses);
        self.whole(&txn);
        for op in responses {
            self.field(TXN_RESPONSES, op, Self::op);
        }
    }

    fn op(&mut self, op: pb::ResponseOp) {
        match op.response {
            Some(Response::ResponseRange(range)) => self.field(OP_RANGE, range, Self::range),
            Some(Response::ResponseDeleteRange(delete)) => self.field(OP_DELETE, delete, Self::delete),
            Some(Response::ResponseTxn(txn)) => self.field(OP_TXN, txn, Self::txn),
            Some(Response::ResponsePut(_)) | None => self.whole(&op),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(reply: &(impl Message + Clone + 'static)) {
        let pieces = encode(b"head", Box::new(reply.clone()));
        assert!(pieces.concat() == [b"head".to_vec(), reply.encode_to_vec()].concat());
        assert!(pieces.iter().all(|piece| (1..2 * PIECE_BYTES).contains(&piece.len())));
    }

    #[test]
    fn pieces_are_small_and_add_up_to_the_ordinary_encoding() {
        for (count, bytes) in [(0, 0), (3, 0), (200, 6_000), (3, PIECE_BYTES - 20), (3, PIECE_BYTES + 1)] {
            let header = Some(pb::ResponseHeader { revision: 7, ..Default::default() });
            let pair = |version| mvccpb::KeyValue { version, value: vec![1; bytes].into(), ..Default::default() };
            let range = pb::RangeResponse { header, kvs: (0..count).map(pair).collect(), more: true, count };
            let delete = pb::DeleteRangeResponse { header, deleted: count, prev_kvs: range.kvs.clone() };
            let put = pb::PutResponse { header, prev_kv: Some(pair(1)) };
            check(&range);
            check(&delete);
            check(&put);
            let op = |response| pb::ResponseOp { response: Some(response) };
            let ops =
                [Response::ResponseRange(range), Response::ResponseDeleteRange(delete), Response::ResponsePut(put)];
            let mut txn = pb::TxnResponse { header, succeeded: true, responses: ops.map(op).into() };
            txn.responses.extend([op(Response::ResponseTxn(txn.clone())), pb::ResponseOp::default()]);
            check(&txn);
        }
    }
}
