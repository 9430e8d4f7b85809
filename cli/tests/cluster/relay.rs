//! An HTTP/2 relay that holds back one request, so that a test decides when the server receives it.

use std::io::{self, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);
const PREFACE_BYTES: u64 = 24;
/// The layout of a frame's header, which starts with three bytes of length.
const FLAGS: usize = 4;
const STREAM: std::ops::Range<usize> = 5..9;
const END_STREAM: u8 = 1;

pub(super) struct Relay {
    pub(super) endpoint: String,
    held: Receiver<Held>,
}

/// A request whose body the server has not received. The client never receives the response.
pub(super) struct Held {
    frame: Vec<u8>,
    client: UnixStream,
    server: UnixStream,
    answered: Receiver<()>,
}

impl Relay {
    /// Relays to the server in `folder`, and holds back the first request that contains `text`.
    pub(super) fn start(folder: &Path, text: &'static str) -> Self {
        let (path, target) = (folder.join("relay.sock"), folder.join("client.sock"));
        let (listener, (sender, held)) = (UnixListener::bind(&path).unwrap(), channel());
        thread::spawn(move || {
            let mut pairs = listener.incoming().map(|client| (client.unwrap(), UnixStream::connect(&target).unwrap()));
            sender.send(pairs.find_map(|(client, server)| hold(client, server, text).ok()).unwrap()).unwrap();
            for (client, server) in pairs {
                for (mut from, mut to) in [(client.try_clone().unwrap(), server.try_clone().unwrap()), (server, client)]
                {
                    thread::spawn(move || io::copy(&mut from, &mut to));
                }
            }
        });
        Self { endpoint: format!("unix://{}", path.display()), held }
    }

    /// Waits for the request.
    pub(super) fn held(&self) -> Held {
        self.held.recv_timeout(TIMEOUT).unwrap()
    }
}

impl Held {
    pub(super) fn disconnect_client(&self) {
        self.client.shutdown(Shutdown::Both).unwrap();
    }

    /// Sends the request to the server, and waits for its response.
    pub(super) fn deliver(&mut self) {
        self.frame[FLAGS] |= END_STREAM;
        self.server.write_all(&self.frame).unwrap();
        self.answered.recv_timeout(TIMEOUT).unwrap();
    }
}

fn hold(client: UnixStream, mut server: UnixStream, text: &str) -> io::Result<Held> {
    let (stream, (sender, answered)) = (Arc::new(OnceLock::<Vec<u8>>::new()), channel());
    let (held_stream, from, mut to) = (Arc::clone(&stream), server.try_clone()?, client.try_clone()?);
    thread::spawn(move || {
        while let Ok(frame) = read_frame(&from) {
            match held_stream.get() {
                None => drop(to.write_all(&frame)),
                Some(id) if frame[STREAM] == *id && frame[FLAGS] & END_STREAM != 0 => drop(sender.send(())),
                Some(_) => {}
            }
        }
    });
    io::copy(&mut (&client).take(PREFACE_BYTES), &mut server)?;
    loop {
        let frame = read_frame(&client)?;
        if String::from_utf8_lossy(&frame).contains(text) {
            stream.set(frame[STREAM].to_vec()).unwrap();
            return Ok(Held { frame, client, server, answered });
        }
        server.write_all(&frame)?;
    }
}

fn read_frame(mut socket: &UnixStream) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; STREAM.end];
    socket.read_exact(&mut frame)?;
    frame.resize(STREAM.end + u32::from_be_bytes([0, frame[0], frame[1], frame[2]]) as usize, 0);
    socket.read_exact(&mut frame[STREAM.end..])?;
    Ok(frame)
}
