//! Real objects, of which any number of copies fill a store.

use std::path::Path;

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb::RangeResponse;
use quorate_api::mvccpb::KeyValue;
use quorate_cli::failure::Failure;

/// A prime. Multiplying by it scatters consecutive numbers.
const SCATTER: u32 = 0x9E37_79B1;

/// Keys and values. It is never empty.
pub(super) struct Sample(Vec<KeyValue>);

impl Sample {
    /// Reads the output of `quoratectl get -w protobuf`.
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let failure = |why: String| Failure::error(format!("cannot read the sample {}: {why}", path.display()));
        let bytes = Bytes::from(std::fs::read(path).map_err(|error| failure(error.to_string()))?);
        let objects = RangeResponse::decode(bytes).map_err(|error| failure(error.to_string()))?.kvs;
        if objects.is_empty() { Err(failure("it has no keys".to_owned())) } else { Ok(Self(objects)) }
    }

    /// Returns the mean size of an object, with its key.
    pub(super) fn mean_bytes(&self) -> usize {
        self.0.iter().map(|object| object.key.len() + object.value.len()).sum::<usize>() / self.0.len()
    }

    /// Returns the key and the value of object `number`. Each copy of the sample has its own prefix, so an object keeps its
    /// neighbours, and the store compresses no better than the original.
    pub(super) fn object(&self, number: u32) -> (Bytes, Bytes) {
        let copy = (number as usize / self.0.len()) as u32;
        let object = &self.0[number as usize * SCATTER as usize % self.0.len()];
        let prefix = format!("/{:08x}", copy.wrapping_mul(SCATTER));
        ([prefix.as_bytes(), &object.key].concat().into(), object.value.clone())
    }
}
