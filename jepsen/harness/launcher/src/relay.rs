//! A TCP relay on loopback that delays each direction. It uses threads, because tokio's timers round to milliseconds.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

const READ_BYTES: usize = 64 << 10;
/// The number of reads that may be in flight in one direction.
const READS_MAX: usize = 1024;

/// A running relay. If its target is down, it accepts connections and closes them. Dropping it closes all connections.
#[derive(Debug)]
pub struct Relay {
    address: SocketAddr,
    is_stopped: Arc<AtomicBool>,
    acceptor: Option<JoinHandle<()>>,
}

impl Relay {
    /// Listens on `address`, and passes the bytes to and from `target`. `delay_of` chooses the delay of each accepted connection.
    pub fn start(
        address: &str,
        target: &str,
        delay_of: impl Fn(&TcpStream) -> Duration + Send + 'static,
    ) -> io::Result<Self> {
        let (listener, target) = (TcpListener::bind(address)?, target.to_owned());
        let (address, is_stopped) = (listener.local_addr()?, Arc::<AtomicBool>::default());
        let must_stop = Arc::clone(&is_stopped);
        let acceptor = thread::spawn(move || {
            let mut open: Vec<Weak<TcpStream>> = Vec::new();
            for near in listener.incoming().take_while(|_| !must_stop.load(Ordering::SeqCst)).flatten() {
                let Ok(far) = TcpStream::connect(&target) else { continue };
                let delay = delay_of(&near);
                let (near, far) = (Arc::new(near), Arc::new(far));
                open.retain(|stream| stream.strong_count() > 0);
                open.extend([&near, &far].map(Arc::downgrade));
                forward(Arc::clone(&near), Arc::clone(&far), delay);
                forward(far, near, delay);
            }
            drop(listener);
            open.iter().filter_map(Weak::upgrade).for_each(|stream| _ = stream.shutdown(Shutdown::Both));
        });
        Ok(Self { address, is_stopped, acceptor: Some(acceptor) })
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        let _ = TcpStream::connect(self.address); // This wakes the acceptor.
        let _ = self.acceptor.take().map(JoinHandle::join);
    }
}

/// Copies one direction in the background. The end of the connection is delayed like its bytes.
fn forward(from: Arc<TcpStream>, to: Arc<TcpStream>, delay: Duration) {
    let (sender, reads) = mpsc::sync_channel(READS_MAX);
    thread::spawn(move || {
        let mut buffer = vec![0; READ_BYTES];
        loop {
            let count = (&*from).read(&mut buffer).unwrap_or(0);
            if sender.send((Instant::now() + delay, buffer[..count].to_vec())).is_err() || count == 0 {
                return;
            }
        }
    });
    thread::spawn(move || {
        let _ = to.set_nodelay(true);
        let _ = reads.into_iter().try_for_each(|(due, bytes)| {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            (&*to).write_all(&bytes)
        });
        let _ = to.shutdown(Shutdown::Both);
    });
}
