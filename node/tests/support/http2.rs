//! An HTTP/2 client that sends exactly the frames that a test chooses, and an HPACK encoder that makes every choice at random.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_core::rng::Rng;
use quorate_tls::Stream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::sync::mpsc;

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
pub(crate) const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;
pub(crate) const END_STREAM: u8 = 1;
pub(crate) const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// A frame from the server.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    pub(crate) stream: u32,
    pub(crate) payload: Vec<u8>,
}

pub(crate) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Returns a DATA frame with one gRPC message.
pub(crate) fn message(stream: u32, flags: u8, message: &[u8]) -> Vec<u8> {
    frame(DATA, flags, stream, &[&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat())
}

/// Returns the header fields of a gRPC call.
pub(crate) fn call<'a>(path: &'a str, authority: &'a str) -> Vec<(&'a str, &'a str)> {
    let pseudo = [(":method", "POST"), (":scheme", "http"), (":path", path), (":authority", authority)];
    [&pseudo[..], &[("content-type", "application/grpc"), ("te", "trailers")]].concat()
}

/// A connection whose flow-control windows never hold the server back.
pub(crate) struct Client {
    outgoing: mpsc::UnboundedSender<Vec<u8>>,
    incoming: BufReader<tokio::io::ReadHalf<Stream>>,
}

impl Client {
    /// Opens HTTP/2, and waits for the server's settings.
    pub(crate) async fn new(stream: Stream) -> Self {
        let ((incoming, mut writer), (outgoing, mut queue)) =
            (tokio::io::split(stream), mpsc::unbounded_channel::<Vec<u8>>());
        tokio::spawn(async move {
            while let Some(bytes) = queue.recv().await {
                let _ = (writer.write_all(&bytes).await, writer.flush().await); // The reader reports a closed connection.
            }
        });
        let mut client = Self { outgoing, incoming: BufReader::new(incoming) };
        let window = (1_u32 << 30).to_be_bytes();
        client.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec());
        client.send(
            [frame(SETTINGS, 0, 0, &[&[0, 4][..], &window].concat()), frame(WINDOW_UPDATE, 0, 0, &window)].concat(),
        );
        while client.next().await.unwrap().kind != SETTINGS {}
        client
    }

    /// Queues `bytes` for sending.
    pub(crate) fn send(&self, bytes: Vec<u8>) {
        self.outgoing.send(bytes).unwrap();
    }

    /// Returns the next frame, or the reason why the connection has ended. Acknowledges settings and pings.
    pub(crate) async fn next(&mut self) -> Result<Frame, String> {
        let read = async {
            let (head, stream) =
                (self.incoming.read_u32().await?, (self.incoming.read_u8().await?, self.incoming.read_u32().await?));
            let mut payload = vec![0; head as usize >> 8];
            self.incoming.read_exact(&mut payload).await?;
            Ok::<_, std::io::Error>(Frame { kind: head as u8, flags: stream.0, stream: stream.1, payload })
        };
        let received =
            tokio::time::timeout(Duration::from_secs(60), read).await.map_err(|_| "no frame for a minute")?;
        let received = received.map_err(|error| error.to_string())?;
        match (received.kind, received.flags) {
            (GOAWAY, _) => {
                return Err(format!(
                    "GOAWAY {} {}",
                    received.payload[7],
                    String::from_utf8_lossy(&received.payload[8..])
                ));
            }
            (SETTINGS, 0) => self.send(frame(SETTINGS, ACK, 0, &[])),
            (PING, 0) => self.send(frame(PING, ACK, 0, &received.payload)),
            _ => {}
        }
        Ok(received)
    }

    /// Returns all data of the response on `stream`. Frames of other streams are skipped.
    pub(crate) async fn response(&mut self, stream: u32) -> Result<Vec<u8>, String> {
        let mut data = Vec::new();
        loop {
            let frame = self.next().await?;
            match frame.kind {
                _ if frame.stream != stream => {}
                RST_STREAM => return Err(format!("RST_STREAM {}", frame.payload[3])),
                HEADERS if frame.flags & END_STREAM != 0 => return Ok(data),
                DATA => data.extend(frame.payload),
                _ => {}
            }
        }
    }
}

/// Encodes the header blocks of one connection.
pub(crate) struct Encoder {
    rng: Rng,
    /// The dynamic table, newest entry first.
    table: VecDeque<(String, String)>,
    table_bytes_max: usize,
}

impl Encoder {
    pub(crate) fn new(seed: u64) -> Self {
        Self { rng: Rng::new(seed), table: VecDeque::new(), table_bytes_max: 4096 }
    }

    /// Returns the frames that open `stream` with these fields.
    pub(crate) fn headers(&mut self, stream: u32, fields: &[(&str, &str)]) -> Vec<u8> {
        let mut block = Vec::new();
        if self.rng.chance(1, 20) {
            self.table_bytes_max = [0, 200, 4096, 4096][self.rng.below(4) as usize];
            integer(0x20, 5, self.table_bytes_max, &mut block);
            self.evict();
        }
        fields.iter().for_each(|(name, value)| self.field(name, value, &mut block));
        let step = [1, 7, 100, 16_000, 16_000][self.rng.below(5) as usize];
        let (mut frames, count) = (Vec::new(), block.len().div_ceil(step));
        for (number, part) in block.chunks(step).enumerate() {
            let end = if number + 1 == count { END_HEADERS } else { 0 };
            frames.extend(match number {
                // With two bytes of padding, and a priority.
                0 if self.rng.chance(1, 4) => {
                    frame(HEADERS, end | 8 | 32, stream, &[&[2, 0, 0, 0, 0, 16], part, &[0, 0]].concat())
                }
                0 => frame(HEADERS, end, stream, part),
                _ => frame(CONTINUATION, end, stream, part),
            });
        }
        frames
    }

    fn field(&mut self, name: &str, value: &str, block: &mut Vec<u8>) {
        const STATIC: [(usize, (&str, &str)); 7] = [
            (1, (":authority", "")),
            (3, (":method", "POST")),
            (4, (":path", "/")),
            (6, (":scheme", "http")),
            (31, ("content-type", "")),
            (57, ("transfer-encoding", "")),
            (58, ("user-agent", "")),
        ];
        let dynamic = (62..).zip(self.table.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        let named: Vec<_> = STATIC.into_iter().chain(dynamic).filter(|(_, entry)| entry.0 == name).collect();
        if let Some((index, _)) = named.iter().find(|(_, entry)| entry.1 == value).filter(|_| self.rng.chance(4, 5)) {
            return integer(0x80, 7, *index, block);
        }
        let index = named.get(self.rng.below(named.len() as u64 + 1) as usize).map_or(0, |(index, _)| *index);
        // With indexing, without indexing, or never indexed.
        let (pattern, bits) = [(0x40, 6), (0x40, 6), (0, 4), (0x10, 4)][self.rng.below(4) as usize];
        integer(pattern, bits, index, block);
        if index == 0 {
            self.string(name, block);
        }
        self.string(value, block);
        if pattern == 0x40 {
            self.table.push_front((name.to_owned(), value.to_owned()));
            self.evict();
        }
    }

    fn string(&mut self, text: &str, block: &mut Vec<u8>) {
        let (is_huffman, mut bytes) = (self.rng.chance(1, 2), Vec::new());
        match is_huffman {
            true => httlib_huffman::encode(text.as_bytes(), &mut bytes).unwrap(),
            false => bytes.extend(text.bytes()),
        }
        integer(u8::from(is_huffman) << 7, 7, bytes.len(), block);
        block.extend(bytes);
    }

    fn evict(&mut self) {
        while self.table.iter().map(|(name, value)| 32 + name.len() + value.len()).sum::<usize>() > self.table_bytes_max
        {
            self.table.pop_back();
        }
    }
}

/// Returns a HEADERS frame that opens `stream` with a call of `path`, and does not use the dynamic table.
pub(crate) fn open(stream: u32, path: &str) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in call(path, "a") {
        block.extend([&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat());
    }
    frame(HEADERS, END_HEADERS, stream, &block)
}

fn integer(pattern: u8, prefix_bits: u32, value: usize, block: &mut Vec<u8>) {
    let mask = (1 << prefix_bits) - 1;
    block.push(pattern | value.min(mask) as u8);
    if value >= mask {
        prost::encoding::encode_varint((value - mask) as u64, block);
    }
}
