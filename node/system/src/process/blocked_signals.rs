//! Receives signals without installing handlers.
//!
//! A handler would replace the user's choice to ignore a signal, which child processes must inherit. The signals are
//! therefore blocked. A signal that arrives while there is no receiver waits for the next receiver.

use std::sync::OnceLock;
use std::{io, thread};

use nix::sys::signal::{SigSet, Signal};
#[cfg(target_os = "linux")]
use nix::sys::signalfd::{SfdFlags, SignalFd};
#[cfg(target_os = "linux")]
use tokio::io::{Interest, unix::AsyncFd};
use tokio::signal::unix::SignalKind;
use tokio::sync::{Mutex, mpsc};

/// The signals that the thread in `sigwait` has received.
type Queue = Mutex<mpsc::Receiver<Signal>>;

/// The receiver of some signals.
pub struct BlockedSignals(Source);

enum Source {
    #[cfg(target_os = "linux")]
    Descriptor(AsyncFd<SignalFd>),
    Thread(&'static Queue),
}

impl BlockedSignals {
    /// Blocks `signals` for the rest of the process's life. At the first call, the process must not have another thread.
    /// Later calls must name the same signals.
    pub fn new(signals: &[Signal]) -> io::Result<Self> {
        let set: SigSet = signals.iter().copied().collect();
        set.thread_block()?;
        #[cfg(target_os = "linux")]
        if !super::is_portable() {
            let descriptor = SignalFd::with_flags(&set, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;
            #[expect(deprecated, reason = "the replacement is unsafe, and `SignalFd` keeps its descriptor open")]
            return Ok(Self(Source::Descriptor(AsyncFd::new(descriptor)?)));
        }
        Ok(Self(Source::Thread(queue(set)?)))
    }

    /// Waits for the next signal. Dropping the future loses no signal.
    pub async fn next(&mut self) -> SignalKind {
        SignalKind::from_raw(match &mut self.0 {
            #[cfg(target_os = "linux")]
            Source::Descriptor(descriptor) => {
                let read = |fd: &mut SignalFd| fd.read_signal()?.ok_or(io::Error::from(io::ErrorKind::WouldBlock));
                let signal = descriptor.async_io_mut(Interest::READABLE, read).await.expect("the descriptor is open");
                signal.ssi_signo.cast_signed()
            }
            Source::Thread(queue) => queue.lock().await.recv().await.expect("the thread never exits") as i32,
        })
    }
}

/// Returns the process's queue. The first call starts the thread that waits for the signals in `set`.
fn queue(set: SigSet) -> io::Result<&'static Queue> {
    static QUEUE: OnceLock<Queue> = OnceLock::new();
    if let Some(queue) = QUEUE.get() {
        return Ok(queue);
    }
    let (sender, receiver) = mpsc::channel(1);
    thread::Builder::new().name("signals".to_owned()).spawn(move || {
        loop {
            // With a valid set, the wait fails only if it is interrupted.
            if let Ok(signal) = set.wait() {
                sender.blocking_send(signal).expect("the receiver is static");
            }
        }
    })?;
    Ok(QUEUE.get_or_init(|| Mutex::new(receiver)))
}
