//! The system calls on Linux.

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{getegid, getgid};
use rustix::pty::{OpenptFlags, openpt};
use rustix::thread;
use socket2::Socket;

/// Returns whether transparent huge pages are disabled for this process.
#[must_use]
pub fn are_huge_pages_disabled() -> bool {
    thread::transparent_huge_pages_are_disabled().unwrap_or(false)
}

/// Disables or allows transparent huge pages for this process and its children, if the kernel permits that.
pub fn set_huge_pages_disabled(is_disabled: bool) {
    let _ = thread::disable_transparent_huge_pages(is_disabled);
}

/// Keeps the memory of this process out of the swap space.
pub fn lock_memory() -> io::Result<()> {
    // Lock pages on first use. Otherwise every thread's whole stack would be allocated.
    Ok(mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)?)
}

/// Sets the name by which `killall` finds this process. Call this on the main thread.
pub fn set_process_name(name: &CStr) {
    let _ = thread::set_name(name);
}

/// Makes `command` pass on this process's ignored signals, and no others.
pub fn keep_ignored_signals(command: &mut Command) {
    // glibc's `posix_spawn` makes the child ignore the signals 32 and 33. Setting the group to its current value makes
    // the standard library use `fork` instead. A user namespace may forbid even that.
    if getgid() == getegid() && thread::set_thread_gid(getgid()).is_ok() {
        command.gid(getgid().as_raw());
    }
}

/// Tries to allocate this many bytes of `file` from `offset` on, without changing the file's length.
pub fn preallocate(file: &File, offset: u64, bytes: u64) {
    let _ = fallocate(file, FallocateFlags::KEEP_SIZE, offset, bytes);
}

/// Opens the controlling end of a new pseudoterminal, which child processes do not inherit.
pub fn open_pseudoterminal() -> io::Result<OwnedFd> {
    Ok(openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?)
}

/// Lowers the calling thread's priority, if the kernel permits that.
pub(crate) fn lower_thread_priority(niceness: i32) {
    let _ = rustix::process::nice(niceness);
}

pub(crate) fn interface_index(name: &str) -> Option<u32> {
    rustix::net::netdevice::name_to_index(UnixDatagram::unbound().ok()?, name).ok()
}

pub(crate) fn abstract_address(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

pub(crate) fn limit_unsent_bytes(socket: &Socket, bytes: u32) -> io::Result<()> {
    socket.set_tcp_notsent_lowat(bytes)
}

/// Returns the name of the socket's congestion control algorithm, padded with zeros.
pub(crate) fn congestion_control(socket: &Socket) -> io::Result<Vec<u8>> {
    socket.tcp_congestion()
}

pub(crate) fn set_congestion_control(socket: &Socket, name: &[u8]) -> io::Result<()> {
    socket.set_tcp_congestion(name)
}
