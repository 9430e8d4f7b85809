//! Uploads the rows of one state, a part at a time. Each part is read back, because older bases are deleted afterwards.

use bytes::Bytes;
use quorate_core::rows::Rows;
use quorate_core::store::View;

use super::lane::{Action, Lane, Outbox, Reply, timeout_for};
use super::object::{Id, Kind, Name, Point, encode_part};
use crate::applier::read_chunk;
use crate::space;

pub(super) struct BaseUpload<S> {
    pub(super) point: Point,
    rows: S,
    /// The first key that has not been read yet, if there is one.
    next: Option<Vec<u8>>,
    finished_parts: usize,
    sent_bytes: u64,
    part: Option<Part>,
}

struct Part {
    name: String,
    object: Bytes,
    is_stored: bool,
}

impl<S: Rows> BaseUpload<S> {
    pub(super) fn new(point: Point, rows: S) -> Self {
        Self { point, rows, next: Some(Vec::new()), finished_parts: 0, sent_bytes: 0, part: None }
    }

    /// Processes the lane's reply, if there is one. Returns whether the base is complete, or why it must be canceled.
    pub(super) fn receive(&mut self, reply: Option<Reply>, latest: &View) -> Result<bool, &'static str> {
        match (reply, &mut self.part) {
            (Some(Reply::Done), Some(part)) => part.is_stored = true,
            (Some(Reply::Object(Some(object))), Some(part)) if object == part.object => {
                self.sent_bytes += object.len() as u64;
                (self.finished_parts, self.part) = (self.finished_parts + 1, None);
                return Ok(self.next.is_none());
            }
            (Some(Reply::Object(_)), _) => return Err("the storage does not return the base that it has accepted"),
            _ if space::ends_transfer(&self.rows, latest, self.sent_bytes) => {
                return Err("the base was canceled because it kept too much old data on the member's disk");
            }
            _ => {}
        }
        Ok(false)
    }

    /// Returns the parts to delete if the upload is canceled. Once the last part was sent, the base may be usable.
    pub(super) fn leftovers(&self, (timeline, writer): (Id, Id)) -> impl Iterator<Item = Name> {
        let name =
            move |number| Name { timeline, end: self.point, writer, kind: Kind::Part { number, is_last: false } };
        (0..=self.finished_parts).filter(|_| self.next.is_some()).map(name)
    }

    /// Sends the next request. This may read about `bytes` from the disk.
    pub(super) fn send(
        &mut self,
        (timeline, writer): (Id, Id),
        bytes: usize,
        lane: &mut Lane,
        outbox: &mut Outbox<'_>,
    ) {
        let part = self.part.get_or_insert_with(|| {
            let rows;
            (rows, self.next) = read_chunk(&self.rows, self.next.as_ref().expect("the base is not complete"), bytes);
            let kind = Kind::Part { number: self.finished_parts, is_last: self.next.is_none() };
            let name = Name { timeline, end: self.point, writer, kind }.to_string();
            Part { object: encode_part(&name, &rows), name, is_stored: false }
        });
        if part.is_stored {
            lane.send(Action::Get(part.name.clone()), timeout_for(part.object.len()), outbox);
        } else {
            lane.put(part.name.clone(), part.object.clone(), outbox);
        }
    }
}
