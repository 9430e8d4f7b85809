//! The substitutes for Linux's system calls on macOS.

use std::ffi::CStr;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::net::SocketAddr;
use std::process::Command;

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::pty::{OpenptFlags, grantpt, openpt};
use socket2::Socket;

/// Returns `true`, because the system has no transparent huge pages.
#[must_use]
pub fn are_huge_pages_disabled() -> bool {
    true
}

/// Does nothing, because the system has no transparent huge pages.
pub fn set_huge_pages_disabled(_is_disabled: bool) {}

/// Fails, because the system cannot keep a whole process out of the swap space.
pub fn lock_memory() -> io::Result<()> {
    Err(needs_linux())
}

/// Does nothing, because a process always has the name of its executable.
pub fn set_process_name(_name: &CStr) {}

/// Does nothing, because only glibc makes a child ignore more signals than its parent.
pub fn keep_ignored_signals(_command: &mut Command) {}

/// Does nothing, so the next write allocates the blocks.
pub fn preallocate(_file: &File, _offset: u64, _bytes: u64) {}

/// Opens the controlling end of a new pseudoterminal, which child processes do not inherit.
pub fn open_pseudoterminal() -> io::Result<OwnedFd> {
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY)?;
    fcntl_setfd(&terminal, FdFlags::CLOEXEC)?;
    grantpt(&terminal)?;
    Ok(terminal)
}

/// Does nothing, because `nice` would slow down the whole process.
pub(crate) fn lower_thread_priority(_niceness: i32) {}

pub(crate) fn interface_index(name: &str) -> Option<u32> {
    if_addrs::get_if_addrs().ok()?.into_iter().find(|interface| interface.name == name)?.index
}

pub(crate) fn abstract_address(_name: &[u8]) -> io::Result<SocketAddr> {
    Err(needs_linux())
}

pub(crate) fn limit_unsent_bytes(_socket: &Socket, _bytes: u32) -> io::Result<()> {
    Err(needs_linux())
}

pub(crate) fn congestion_control(_socket: &Socket) -> io::Result<Vec<u8>> {
    Err(needs_linux())
}

pub(crate) fn set_congestion_control(_socket: &Socket, _name: &[u8]) -> io::Result<()> {
    Err(needs_linux())
}

fn needs_linux() -> io::Error {
    io::Error::new(ErrorKind::Unsupported, "this needs Linux")
}
