//! Golden bytes of the messages. Members of different releases exchange them, so they must never change.

use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use super::PeerMessage;
use crate::format::codec;

/// Messages in hexadecimal, without the version byte, and their debug output.
const GOLDEN: [(&str, &str); 38] = [
    (
        "00 02 03 01 00",
        "Raft(Message { term: Term(2), incarnation: Incarnation(3), is_normal: true, body: BootstrapQuery })",
    ),
    ("01 00 02", "Forward { commands: [], hops: 2 }"),
    ("02 05 06", "ReadIndex { read: 5, boot_id: BootId(6) }"),
    ("03 05 06 0107", "ReadIndexReply { read: 5, boot_id: BootId(6), index: Some(LogIndex(7)) }"),
    ("04 05 06 000e", "LeaderRequest { request_id: 5, boot_id: BootId(6), request: KeepAlive(LeaseId(7)) }"),
    ("05 05 06 0100010e", "LeaderReply { request_id: 5, boot_id: BootId(6), reply: Some(KeptAlive(Some(Ttl(7)))) }"),
    ("06 03 010708 00", "Hashes { incarnation: Incarnation(3), hashes: [(LogIndex(7), 8)], wants_reply: false }"),
    (
        "07 010602 03 04 07 05 000000 00 01",
        "Snapshot(SnapshotChunk { snapshot: SnapshotId { member: NodeId(1), boot_id: BootId(6), number: 2 }, \
         term: Term(3), sequence: 4, index: LogIndex(7), index_term: Term(5), \
         config: Configuration { voters: {}, outgoing: {}, learners: {} }, rows: [], last: true })",
    ),
    (
        "08 010602 04 0107",
        "SnapshotAck { snapshot: SnapshotId { member: NodeId(1), boot_id: BootId(6), number: 2 }, sequence: 4, \
         installed: Some(LogIndex(7)) }",
    ),
    ("09", "Removed"),
    (
        "0a 05 06 02 03",
        "FollowersReadIndex { read: 5, boot_id: BootId(6), term: Term(2), incarnation: Incarnation(3) }",
    ),
    ("80 00 04", "WantLevel(FeatureLevel(4))"),
    (
        "80 01 010602 fb2c01",
        "SnapshotWindow { snapshot: SnapshotId { member: NodeId(1), boot_id: BootId(6), number: 2 }, bytes: 300 }",
    ),
    ("80 02 00", "SpaceReport(Recovered)"),
    ("80 02 01", "SpaceReport(Short)"),
    ("80 02 02", "SpaceReport(Aside)"),
    ("80 03 01 00 07", "SpaceVerdict(SpaceVerdict { lacks_room: true, is_needed: false, store_bytes: 7 })"),
    (
        "80 04 02 07 04 03 06 0105",
        "Offer { offer: Offer { term: Term(2), index: LogIndex(7), lapse_round: 4, incarnation: Incarnation(3), \
         boot_id: BootId(6) }, read: Some(5) }",
    ),
    ("80 05 07", "SnapshotSaving(7)"),
    ("80 07 00", "Index(TooLarge)"),
    ("80 07 01", "Index(WantSize)"),
    ("80 07 02", "Index(WantSnapshot)"),
    ("80 07 03 07", "Index(Size(7))"),
    ("80 08 05 06 00", "Poll(PollMessage { read: 5, boot_id: BootId(6), body: WantClaim })"),
    ("80 08 05 06 01", "Poll(PollMessage { read: 5, boot_id: BootId(6), body: WantBallot })"),
    (
        "80 08 05 06 02 02 07 010103 04",
        "Poll(PollMessage { read: 5, boot_id: BootId(6), body: Claim(Claim { term: Term(2), index: LogIndex(7), \
         followers: {NodeId(1): Incarnation(3)}, needed: 4 }) })",
    ),
    (
        "80 08 05 06 03 02 03",
        "Poll(PollMessage { read: 5, boot_id: BootId(6), body: Ballot(Ballot { term: Term(2), \
         incarnation: Incarnation(3) }) })",
    ),
    ("80 09 00 07 0200 0101", "Priority(Volunteer(Volunteer { priority: 7, fit_for: 2s, linked: {NodeId(1)} }))"),
    ("80 09 01 01 02", "Priority(Yielding { to: NodeId(1), count: 2 })"),
    ("80 0a 02", "Choked { streak: 2 }"),
    ("80 0b 07", "Throughput { bytes_per_second: 7 }"),
    (
        "80 0c 020301 01",
        "RebuildForRoom { alarm: Alarm { kind: Excluded(Incarnation(3)), member: NodeId(1) }, is_withdrawn: true }",
    ),
    ("80 0d", "CallsFail"),
    (
        "80 0e 00 0107 00 0108",
        "History(Capacity(Capacity { quota_bytes: Some(7), disk_bytes: None, index_bytes: Some(8) }))",
    ),
    ("80 0e 01", "History(WantCapacity)"),
    ("80 0e 02", "History(HasRetention)"),
    ("80 0f", "AreYouWell"),
    ("80 10 07", "Well { applied: LogIndex(7) }"),
];

fn frame(hex: &str) -> Bytes {
    let digits = hex.replace(' ', "");
    let bytes = (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap());
    Vec::from_iter([codec::VERSION].into_iter().chain(bytes)).into()
}

#[test]
fn messages_keep_their_bytes() {
    for (hex, text) in GOLDEN {
        let message: PeerMessage = codec::decode(frame(hex)).expect(text);
        assert_eq!((format!("{message:?}"), codec::encode(&message).0), (text.into(), frame(hex)));
    }
}

#[test]
fn unknown_tags_and_incomplete_messages_are_refused() {
    for hex in ["0b", "7f", "80", "80 7f", "80 00", "81 00 04"] {
        assert!(codec::decode::<PeerMessage>(frame(hex)).is_err(), "{hex}");
    }
}
