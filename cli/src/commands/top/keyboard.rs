//! Reads single keys from the terminal, so that `q` ends `top` without Enter.

use std::io::stdin;
use std::time::Duration;

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr};

use crate::prompt::{Saved, is_in_foreground, restore_when_killed, saved_settings};
use crate::terminal::is_read_on;

/// The terminal is polled, because a blocking read would stop a job that is moved to the background.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The terminal at stdin. Its settings are restored on drop, and before a signal ends the process.
pub(super) struct Keyboard(());

impl Keyboard {
    /// Returns `None` if stdin is not a terminal.
    pub(super) fn open() -> Option<Self> {
        if is_read_on(&stdin()) && restore_when_killed().is_ok() { Some(Self(())) } else { None }
    }

    /// Returns when the user presses `q`.
    pub(super) async fn quit(&self) {
        while !is_in_foreground(stdin()) || !read_keys().unwrap_or_default().to_ascii_lowercase().contains(&b'q') {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the keys that were pressed since the last call, without waiting.
fn read_keys() -> std::io::Result<Vec<u8>> {
    let mut saved = saved_settings();
    let mut settings = tcgetattr(stdin())?;
    // This is checked each time, because a shell resets the terminal after Ctrl-Z.
    if settings.local_modes.contains(LocalModes::ICANON) {
        *saved = Some(Saved::new(stdin(), settings.clone())?);
        settings.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
        settings.special_codes[SpecialCodeIndex::VMIN] = 0;
        settings.special_codes[SpecialCodeIndex::VTIME] = 0;
        tcsetattr(stdin(), OptionalActions::Now, &settings)?;
    }
    let mut keys = [0; 64];
    let count = if rustix::io::ioctl_fionread(stdin())? > 0 { rustix::io::read(stdin(), &mut keys[..])? } else { 0 };
    Ok(keys[..count].to_vec())
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        if let Some(Saved { settings, .. }) = saved_settings().take().filter(|_| is_in_foreground(stdin())) {
            let _ = tcsetattr(stdin(), OptionalActions::Now, &settings); // This fails only if the terminal has gone.
        }
    }
}
