//! `KV.RangeStream`, driven as `quorate_server::grpc` drives it. The client sees the chunks joined, as one range.

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::auth::Author;
use quorate_core::error::Error;
use quorate_core::replica::io::Request;
use quorate_member::service::ServerState;
use quorate_member::service::io::{Event, Step};
use quorate_member::service::kv::RangeStream;
use quorate_member::status::{Code, Status};

use super::{AnyCall, AuthorLookup};

pub(super) struct StreamedRange {
    request: pb::RangeRequest,
    stream: Option<RangeStream>,
    /// The call has sent [`Request::TryReadIndex`].
    is_trying: bool,
    /// The caller, who is identified only once.
    author: Option<Author>,
    /// The chunks so far. Encoded messages that follow each other are one message.
    joined: Vec<u8>,
}

impl StreamedRange {
    pub(super) fn new(request: pb::RangeRequest) -> Self {
        Self { request, stream: None, is_trying: false, author: None, joined: Vec::new() }
    }
}

impl AnyCall for StreamedRange {
    fn advance(&mut self, event: Event, state: &ServerState<'_>, _: &AuthorLookup<'_>) -> Result<Step, Status> {
        if self.is_trying {
            return Ok(Step::Reply);
        }
        if let Event::Answered(answer) = event {
            return answer.map(|_| Step::Reply);
        }
        quorate_member::service::check_restored(state.view)?;
        let (request, stream) = RangeStream::begin(std::mem::take(&mut self.request), state.settings)?;
        self.is_trying = request.is_none() && stream.tries_read_index(state.view);
        self.stream = Some(stream);
        Ok(request.or(self.is_trying.then_some(Request::TryReadIndex)).map_or(Step::Reply, Step::Request))
    }

    fn password(&self) -> &str {
        ""
    }

    fn read_part(&mut self, state: &ServerState<'_>, author: &AuthorLookup<'_>) -> Result<bool, Status> {
        let author = self.author.take().map_or_else(author, Ok)?;
        let author = self.author.insert(author);
        let chunk = match self.stream.as_mut().expect("it has started").next(author, state) {
            // A compaction may overtake the reader. That is no refusal of the range that it asked for.
            Err(status)
                if !self.joined.is_empty() && status == Error::Compacted { oldest: state.view.compacted() }.into() =>
            {
                return Err(Status::new(Code::Aborted, "the stream has ended early"));
            }
            chunk => chunk?.and_then(|chunk| chunk.range_response),
        };
        let Some(chunk) = chunk else { return Ok(false) };
        chunk.encode(&mut self.joined).expect("a vector takes everything");
        Ok(chunk.header.is_none())
    }

    fn reply(self: Box<Self>, _: &ServerState<'_>, _: &AuthorLookup<'_>) -> Result<Bytes, Status> {
        Ok(self.joined.into())
    }
}
