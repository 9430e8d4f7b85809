//! Ends a call with an error in the member's name.
//!
//! The member sees a client that has cancelled the call. The relay drops the stream's later data in both directions, and
//! returns the flow-control credit for it.

use bytes::BytesMut;
use quorate_member::rpc::Rpc;
use quorate_member::status::Code;
use quorate_server::http2::frame::{self, HEADER_BYTES};
use serde_json::json;

use super::Tap;
use crate::chaos::request::Request;

/// The error code of an RST_STREAM frame with which a client gives up a call.
const CANCEL: u32 = 8;

impl Tap {
    /// Returns whether the call on `stream` is still open, and has a protocol in which the relay can fail it.
    pub(in crate::chaos) fn can_fail(&self, stream: u32) -> bool {
        self.calls.get(&stream).is_some_and(|call| !call.is_answered && self.is_http2 == Some(!call.is_json))
    }

    /// Fails a held request, or a watch with a held event, with the error `message`. Returns whether that was possible.
    pub(in crate::chaos) fn fail(&mut self, stream: u32, message: &str) -> bool {
        if !self.can_fail(stream) {
            return false;
        }
        let call = self.calls.remove(&stream).expect("the call is open");
        self.failed.insert(stream);
        let code = call.request.as_ref().map_or(Code::Unavailable, error_code);
        if call.is_json {
            self.for_client.extend(json_error(code, message).bytes());
        } else {
            let block = grpc_error(code, message, call.is_stream());
            self.for_client.extend(frame::frame(
                frame::HEADERS,
                frame::END_HEADERS | frame::END_STREAM,
                stream,
                &block,
            ));
            self.for_member.extend(frame::frame(frame::RST_STREAM, 0, stream, &CANCEL.to_be_bytes()));
        }
        true
    }

    pub(in crate::chaos) fn has_failed(&self, stream: Option<u32>) -> bool {
        stream.is_some_and(|stream| self.failed.contains(&stream))
    }

    /// Returns whether an HTTP/1 call has failed. Its connection must close, because the member has a part of the request.
    pub(in crate::chaos) fn must_close(&self) -> bool {
        self.is_http2 == Some(false) && !self.failed.is_empty() && self.for_client.is_empty()
    }

    /// Records that a piece from the client does not reach the member.
    pub(in crate::chaos) fn discard_request(&mut self, piece: &[u8]) {
        if self.is_http2 == Some(true) {
            self.for_client.extend(window_update(0, data_bytes(piece)));
        }
    }

    /// Records that a frame from the member does not reach the client.
    pub(in crate::chaos) fn discard_reply(&mut self, piece: &[u8]) {
        self.dropped_bytes += data_bytes(piece) as u32;
    }

    /// Records that the client receives this many `bytes` less on `stream` than the member has sent.
    pub(in crate::chaos) fn shorten_reply(&mut self, stream: u32, bytes: usize) {
        self.dropped_bytes += bytes as u32;
        self.for_member.extend(window_update(stream, bytes));
    }

    /// Returns the bytes that the relay must send in the member's name, once the protocol allows them.
    pub(in crate::chaos) fn take_errors(&mut self) -> BytesMut {
        if self.can_add_frame || self.is_http2 == Some(false) { self.for_client.split() } else { BytesMut::new() }
    }
}

/// Returns the code with which etcd fails `request` without a leader. Its lock and election services lose the code of
/// an error, but a call that requires a leader is rejected before it reaches them.
fn error_code(request: &Request) -> Code {
    use Rpc::{Campaign, Leader, Lock, Proclaim, Resign, Unlock};
    match request.rpc {
        Lock | Unlock | Campaign | Proclaim | Resign | Leader if !request.requires_leader => Code::Unknown,
        _ => Code::Unavailable,
    }
}

/// Returns how much of a flow-control window the frame `piece` takes.
fn data_bytes(piece: &[u8]) -> usize {
    let header = piece.first_chunk::<HEADER_BYTES>().map(|header| frame::Header::decode(*header));
    header.filter(|header| header.kind == frame::DATA).map_or(0, |header| header.length)
}

/// Returns a frame with credit for this many `bytes`, or nothing for zero, which HTTP/2 forbids.
pub(super) fn window_update(stream: u32, bytes: usize) -> Vec<u8> {
    if bytes == 0 { Vec::new() } else { frame::frame(frame::WINDOW_UPDATE, 0, stream, &(bytes as u32).to_be_bytes()) }
}

/// Returns the header block of an error. It has only literals, so the connection's compression state does not change.
fn grpc_error(code: Code, message: &str, has_sent_headers: bool) -> Vec<u8> {
    let code = (code as i32).to_string();
    let mut fields =
        if has_sent_headers { vec![] } else { vec![(":status", "200"), ("content-type", "application/grpc")] };
    fields.extend([("grpc-status", code.as_str()), ("grpc-message", message)]);
    let mut block = Vec::new();
    for (name, value) in fields {
        block.push(0);
        for text in [name, value] {
            assert!(text.len() < 0x7f, "the length of {text:?} needs more than one byte");
            block.push(text.len() as u8);
            block.extend(text.bytes());
        }
    }
    block
}

fn json_error(code: Code, message: &str) -> String {
    let body = json!({ "code": code as i32, "message": message }).to_string();
    let status = if code == Code::Unknown { "500 Internal Server Error" } else { "503 Service Unavailable" };
    let head = "content-type: application/json\r\nconnection: close";
    format!("HTTP/1.1 {status}\r\n{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_of_a_lock_has_no_code_unless_the_call_requires_a_leader() {
        let mut lock = Request::new(Rpc::Lock, None);
        let reply = json_error(error_code(&lock), "text");
        assert!(reply.starts_with("HTTP/1.1 500 ") && reply.contains(r#""code":2,"#), "{reply}");
        lock.requires_leader = true;
        assert_eq!(error_code(&lock), Code::Unavailable);
    }
}
