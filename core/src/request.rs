//! Requests to the store and their results. They mirror etcd's protobuf messages, but the server validates the messages
//! and decodes most sentinel values (such as lease ID 0) before it builds these types.

use alloc::vec::Vec;

use bincode::de::Decoder;
use bincode::error::DecodeError;
use bincode::{Decode, Encode};

use crate::blob::{Source, nested};
use crate::{Blob, Incarnation, LeaseId, NodeId, Revision, Ttl};

/// The keys that a request addresses. (etcd: key and range_end)
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub enum KeyRange {
    /// Exactly this key.
    Key(Blob),
    /// Every key `>= start` and `< end`; empty if `end <= start`.
    Bounded {
        /// The first key.
        start: Blob,
        /// The exclusive end of the range.
        end: Blob,
    },
    /// Every key `>= start`.
    From(Blob),
}

impl KeyRange {
    /// Returns the inclusive start of the range.
    #[must_use]
    pub fn start(&self) -> &Blob {
        match self {
            Self::Key(start) | Self::Bounded { start, .. } | Self::From(start) => start,
        }
    }

    /// Whether `key` is in the range.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(only) => &only[..] == key,
            Self::Bounded { start, end } => &start[..] <= key && key < &end[..],
            Self::From(start) => &start[..] <= key,
        }
    }
}

/// A key with its value and metadata. (etcd: mvccpb.KeyValue)
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub struct KeyValue {
    /// The key.
    pub key: Blob,
    /// The revision at which the key was last created.
    pub create_revision: Revision,
    /// The revision at which the key was last modified.
    pub mod_revision: Revision,
    /// The number of puts since the key was last created, starting at 1.
    pub version: i64,
    /// The value.
    pub value: Blob,
    /// The lease that the key is attached to.
    pub lease: Option<LeaseId>,
}

/// The field by which a range is sorted. (etcd: SortTarget)
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[allow(missing_docs)]
pub enum SortTarget {
    #[default]
    Key,
    Version,
    Create,
    Mod,
    Value,
}

/// The direction in which a range is sorted. (etcd: SortOrder)
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[allow(missing_docs)]
pub enum SortOrder {
    #[default]
    None,
    Ascend,
    Descend,
}

/// Reads keys. (etcd: RangeRequest)
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub struct RangeRequest {
    /// The keys to read.
    pub range: KeyRange,
    /// The maximum number of keys to return. 0 means no limit.
    pub limit: u64,
    /// The revision to read at. `None` means the current revision. In a txn it may be negative, which also means the
    /// current revision unless it is below the compacted revision.
    pub revision: Option<Revision>,
    /// The sort direction.
    pub sort_order: SortOrder,
    /// The field to sort by.
    pub sort_target: SortTarget,
    /// Serve the read from this member's state without consulting a quorum. The result may be stale.
    pub serializable: bool,
    /// Return keys without their values.
    pub keys_only: bool,
    /// Return only the number of keys.
    pub count_only: bool,
    /// Omit keys with a lower mod revision. 0 disables the filter.
    pub min_mod_revision: Revision,
    /// Omit keys with a higher mod revision. 0 disables the filter.
    pub max_mod_revision: Revision,
    /// Omit keys with a lower create revision. 0 disables the filter.
    pub min_create_revision: Revision,
    /// Omit keys with a higher create revision. 0 disables the filter.
    pub max_create_revision: Revision,
}

impl RangeRequest {
    /// Creates a linearizable read of `range` at the current revision, with default options.
    #[must_use]
    pub fn new(range: KeyRange) -> Self {
        Self {
            range,
            limit: 0,
            revision: None,
            sort_order: SortOrder::None,
            sort_target: SortTarget::Key,
            serializable: false,
            keys_only: false,
            count_only: false,
            min_mod_revision: Revision(0),
            max_mod_revision: Revision(0),
            min_create_revision: Revision(0),
            max_create_revision: Revision(0),
        }
    }

    /// Whether the request filters keys by create revision or mod revision.
    #[must_use]
    pub fn is_filtered(&self) -> bool {
        let bounds = [self.min_mod_revision, self.max_mod_revision, self.min_create_revision, self.max_create_revision];
        bounds != [Revision(0); 4]
    }
}

/// Writes one key. (etcd: PutRequest)
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub struct PutRequest {
    /// The key. Never empty.
    pub key: Blob,
    /// The value. Empty if `ignore_value` is set.
    pub value: Blob,
    /// The lease to attach the key to. `None` detaches the key from its lease, unless `ignore_lease` is set.
    pub lease: Option<LeaseId>,
    /// Return the previous key-value pair.
    pub prev_kv: bool,
    /// Keep the current value.
    pub ignore_value: bool,
    /// Keep the current lease.
    pub ignore_lease: bool,
}

impl PutRequest {
    /// Creates a put without a lease, with default options.
    #[must_use]
    pub fn new(key: impl Into<Blob>, value: impl Into<Blob>) -> Self {
        let (key, value) = (key.into(), value.into());
        Self { key, value, lease: None, prev_kv: false, ignore_value: false, ignore_lease: false }
    }
}

/// Deletes a range of keys. (etcd: DeleteRangeRequest)
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub struct DeleteRangeRequest {
    /// The keys to delete.
    pub range: KeyRange,
    /// Return the deleted key-value pairs.
    pub prev_kv: bool,
}

/// The operator of a compare. The stored value is its left operand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[allow(missing_docs)]
pub enum CompareResult {
    Equal,
    Greater,
    Less,
    NotEqual,
    /// A number outside etcd's enum. As in etcd, the comparison is always true.
    Unknown,
}

/// The field that a compare tests, and the operand to test it against. For a missing key, the numeric fields are 0 and
/// every value compare fails.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
#[allow(missing_docs)]
pub enum CompareTarget {
    Version(i64),
    Create(Revision),
    Mod(Revision),
    Value(Blob),
    Lease(i64),
    /// A number outside etcd's enum. As in etcd, the operands compare as equal.
    Unknown,
}

/// One condition of a txn. It must hold for every key in its range. (etcd: Compare)
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
#[allow(missing_docs)]
pub struct Compare {
    pub range: KeyRange,
    pub result: CompareResult,
    pub target: CompareTarget,
}

/// One operation of a txn. (etcd: RequestOp)
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
#[allow(missing_docs)]
pub enum RequestOp {
    Range(RangeRequest),
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
}

/// A transaction. It executes `success` if all compares hold, and `failure` otherwise. (etcd: TxnRequest)
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode)]
#[allow(missing_docs)]
pub struct TxnRequest {
    pub compare: Vec<Compare>,
    pub success: Vec<RequestOp>,
    pub failure: Vec<RequestOp>,
}

impl TxnRequest {
    /// Whether the txn contains no compares and no operations other than nested txns that are also void.
    #[must_use]
    pub fn is_void(&self) -> bool {
        let is_void = |op: &RequestOp| matches!(op, RequestOp::Txn(inner) if inner.is_void());
        self.compare.is_empty() && self.success.iter().chain(&self.failure).all(is_void)
    }
}

impl Decode<Source> for TxnRequest {
    fn decode<D: Decoder<Context = Source>>(decoder: &mut D) -> Result<Self, DecodeError> {
        nested(decoder, |d| Ok(Self { compare: Vec::decode(d)?, success: Vec::decode(d)?, failure: Vec::decode(d)? }))
    }
}

bincode::impl_borrow_decode_with_context!(TxnRequest, Source);

/// The result of a range. `revision` is the store's current revision, even for a read at a past revision.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
#[allow(missing_docs)]
pub struct RangeResult {
    pub revision: Revision,
    pub kvs: Vec<KeyValue>,
    /// Whether keys were omitted because of `limit`.
    pub more: bool,
    /// The number of keys in the range at the requested revision, ignoring the limit and the filters.
    pub count: i64,
}

/// The result of a put.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
#[allow(missing_docs)]
pub struct PutResult {
    pub revision: Revision,
    pub prev_kv: Option<KeyValue>,
}

/// The result of a delete.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
#[allow(missing_docs)]
pub struct DeleteRangeResult {
    pub revision: Revision,
    pub deleted: i64,
    pub prev_kvs: Vec<KeyValue>,
}

/// The result of one operation of a txn. (etcd: ResponseOp)
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
#[allow(missing_docs)]
pub enum ResponseOp {
    Range(RangeResult),
    Put(PutResult),
    DeleteRange(DeleteRangeResult),
    /// The result of a nested txn. Its `revision` is not sent, because etcd leaves a nested txn's header empty.
    Txn(TxnResult),
}

/// The result of a txn. `responses` is in execution order.
#[derive(Clone, Debug, PartialEq, Eq, Encode)]
#[allow(missing_docs)]
pub struct TxnResult {
    pub revision: Revision,
    pub succeeded: bool,
    pub responses: Vec<ResponseOp>,
}

impl Decode<Source> for TxnResult {
    fn decode<D: Decoder<Context = Source>>(decoder: &mut D) -> Result<Self, DecodeError> {
        nested(decoder, |d| {
            Ok(Self { revision: Revision::decode(d)?, succeeded: bool::decode(d)?, responses: Vec::decode(d)? })
        })
    }
}

bincode::impl_borrow_decode_with_context!(TxnResult, Source);

/// A cluster member as reported to clients. (etcd: Member)
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[allow(missing_docs)]
pub struct Member {
    pub id: NodeId,
    /// The member's name. Empty until the member has started and published it.
    pub name: alloc::string::String,
    pub peer_urls: Vec<alloc::string::String>,
    pub client_urls: Vec<alloc::string::String>,
    pub is_learner: bool,
}

/// The kind of an alarm. (etcd: AlarmType)
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum AlarmKind {
    /// A member has exceeded its quota. All members reject puts, txns that contain a put, and lease grants.
    NoSpace,
    /// Members' states differ and no majority agrees. All members reject changes to keys and leases.
    Corrupt,
    /// The state of this incarnation of the member is damaged or differs from the majority's. The member serves no
    /// clients until it has been rebuilt with a new incarnation, while the other members continue. Clients see this
    /// alarm as CORRUPT, unless the member has asked for it in order to make room.
    Excluded(Incarnation),
}

/// An alarm, and the member that it concerns. (etcd: AlarmMember)
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[allow(missing_docs)]
pub struct Alarm {
    pub kind: AlarmKind,
    /// The affected member, or 0 if the alarm concerns no particular member.
    pub member: NodeId,
}

impl Alarm {
    /// Returns the alarm that excludes this incarnation of a member.
    #[must_use]
    pub fn excluding(member: NodeId, incarnation: Incarnation) -> Self {
        Self { kind: AlarmKind::Excluded(incarnation), member }
    }

    /// Returns the member and incarnation that this alarm excludes, or `None` for other kinds of alarm.
    #[must_use]
    pub fn excluded(self) -> Option<(NodeId, Incarnation)> {
        match self.kind {
            AlarmKind::Excluded(incarnation) => Some((self.member, incarnation)),
            AlarmKind::NoSpace | AlarmKind::Corrupt => None,
        }
    }
}

/// A change to the membership. (etcd: service Cluster)
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum MemberChange {
    /// Creates the records of the initial members that do not have one yet. The leader proposes this on its own.
    Bootstrap(Vec<Member>),
    /// Adds a member. Its name and client URLs are empty until it publishes them. (etcd: MemberAdd)
    Add {
        /// The new member.
        member: Member,
        /// The maximum number of learners. (etcd: --max-learners)
        learners_max: u32,
        /// Reject the change if too few voters have started. (etcd: --strict-reconfig-check)
        strict: bool,
    },
    /// Removes a member. (etcd: MemberRemove)
    Remove {
        /// The member to remove.
        id: NodeId,
        /// Reject the change if too few voters have started. (etcd: --strict-reconfig-check)
        strict: bool,
    },
    /// Replaces a member's peer URLs. (etcd: MemberUpdate)
    Update {
        /// The member to update.
        id: NodeId,
        /// The new peer URLs.
        peer_urls: Vec<alloc::string::String>,
    },
    /// Promotes a learner to a voter. The leader checks that the learner has caught up before it proposes this.
    /// (etcd: MemberPromote)
    Promote {
        /// The learner to promote.
        id: NodeId,
        /// Reject the change if too few voters have started. (etcd: --strict-reconfig-check)
        strict: bool,
    },
}

impl MemberChange {
    /// Whether the change is rejected if too few voters have started.
    #[must_use]
    pub fn is_strict(&self) -> bool {
        match self {
            Self::Add { strict, .. } | Self::Remove { strict, .. } | Self::Promote { strict, .. } => *strict,
            Self::Bootstrap(_) | Self::Update { .. } => false,
        }
    }
}

/// A lease's ID and TTL, as requested or as granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[allow(missing_docs)]
pub struct Lease {
    pub id: LeaseId,
    pub ttl: Ttl,
}
