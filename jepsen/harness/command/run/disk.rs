//! A disk that can lose unsynced data, fill up, or fail to sync. It is an in-memory FUSE file system, and needs root.

mod store;

use std::ffi::OsStr;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use fuser::{
    BackgroundSession, Config, Errno, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags,
    Generation, INodeNo, LockOwner, Mode, MountOption, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate,
    ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr,
    WriteFlags,
};
use quorate_core::rng::Rng;

use self::store::{Data, Names, Node, Store};

/// A mounted disk. Dropping it unmounts it and discards its data.
#[derive(Debug)]
pub(crate) struct Disk {
    store: Arc<Mutex<Store>>,
    _session: BackgroundSession,
}

/// Returns whether this process can mount a disk.
pub(crate) fn is_possible() -> bool {
    tempfile::tempdir().is_ok_and(|folder| Disk::mount(&folder.path().join("disk")).is_ok())
}

impl Disk {
    /// Mounts an empty disk at `path`, which is created.
    pub(crate) fn mount(path: &Path) -> anyhow::Result<Self> {
        std::fs::create_dir_all(path)?;
        let store = Arc::new(Mutex::new(Store::new()));
        let mut options = Config::default();
        options.mount_options = vec![MountOption::FSName("quorate-jepsen".to_owned())];
        let session = fuser::spawn_mount(Files { store: Arc::clone(&store) }, path, &options);
        let session = session.with_context(|| format!("mounting a disk at {}", path.display()))?;
        Ok(Self { store, _session: session })
    }

    /// Simulates a power cut. The processes that use the disk must have been killed first.
    pub(crate) fn cut_power(&self, rng: &mut Rng) {
        lock(&self.store).cut_power(rng);
    }

    /// Makes the disk full, or gives it free space again.
    pub(crate) fn set_full(&self, is_full: bool) {
        lock(&self.store).is_full = is_full;
    }

    /// Makes the next sync fail.
    pub(crate) fn fail_sync(&self) {
        lock(&self.store).fails_sync = true;
    }
}

fn lock(store: &Mutex<Store>) -> MutexGuard<'_, Store> {
    store.lock().expect("no holder panics")
}

/// The kernel must not cache names or attributes, because a power cut can change any of them.
const TTL: Duration = Duration::ZERO;

#[derive(Debug)]
struct Files {
    store: Arc<Mutex<Store>>,
}

impl Files {
    fn store(&self) -> MutexGuard<'_, Store> {
        lock(&self.store)
    }
}

fn attributes(number: u64, node: &Node) -> FileAttr {
    let (kind, size, perm, modified) = match node {
        Node::File(data) => (FileType::RegularFile, data.bytes.len() as u64, 0o600, data.modified),
        Node::Folder(_) => (FileType::Directory, 0, 0o700, None),
    };
    let time = modified.unwrap_or(SystemTime::UNIX_EPOCH);
    FileAttr {
        ino: INodeNo(number),
        size,
        blocks: size.div_ceil(512),
        atime: time,
        mtime: time,
        ctime: time,
        crtime: time,
        kind,
        perm,
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}

fn offset(number: u64) -> usize {
    usize::try_from(number).expect("files fit into memory")
}

impl Filesystem for Files {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let mut store = self.store();
        let found = store.names(parent.0).and_then(|names| names.get(name)).copied();
        match found.and_then(|number| Some(attributes(number, store.node(number)?))) {
            Some(attributes) => {
                store.hold(attributes.ino.0);
                reply.entry(&TTL, &attributes, Generation(0));
            }
            None => reply.error(Errno::ENOENT),
        }
    }

    fn forget(&self, _: &Request, ino: INodeNo, lookups: u64) {
        self.store().release(ino.0, lookups);
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let store = self.store();
        match store.node(ino.0) {
            Some(node) => {
                reply.attr(&TTL, &FileAttr { nlink: store.is_named(ino.0).into(), ..attributes(ino.0, node) })
            }
            None => reply.error(Errno::ENOENT),
        }
    }

    fn setattr(
        &self,
        request: &Request,
        ino: INodeNo,
        changes: SetAttr,
        handle: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        if let (Some(size), Some(data)) = (changes.size, self.store().file(ino.0)) {
            data.resize(offset(size));
        }
        self.getattr(request, ino, handle, reply);
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let node = Node::Folder(Names::new());
        let attributes = attributes(0, &node);
        match self.store().add(parent.0, name, node) {
            Some(number) => reply.entry(&TTL, &FileAttr { ino: INodeNo(number), ..attributes }, Generation(0)),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        if self.store().remove(parent.0, name) { reply.ok() } else { reply.error(Errno::ENOENT) }
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let mut store = self.store();
        let folder = store.names(parent.0).and_then(|names| names.get(name)).copied();
        match folder.and_then(|number| store.names(number)) {
            Some(names) if !names.is_empty() => return reply.error(Errno::ENOTEMPTY),
            Some(_) => {}
            None => return reply.error(Errno::ENOENT),
        }
        store.remove(parent.0, name);
        reply.ok();
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        _: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let is_done = self.store().rename((parent.0, name), (new_parent.0, new_name));
        if is_done { reply.ok() } else { reply.error(Errno::ENOENT) }
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let mut store = self.store();
        let node = Node::File(Data::default());
        let attributes = attributes(0, &node);
        match store.add(parent.0, name, node) {
            Some(number) => {
                store.hold(number);
                let attributes = FileAttr { ino: INodeNo(number), ..attributes };
                reply.created(&TTL, &attributes, Generation(0), FileHandle(0), FopenFlags::empty());
            }
            None => reply.error(Errno::ENOENT),
        }
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        from: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.store().file(ino.0) {
            Some(data) => reply.data(&data.bytes.read(offset(from), size as usize)),
            None => reply.error(Errno::EBADF),
        }
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        at: u64,
        bytes: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let mut store = self.store();
        let is_full = store.is_full;
        match store.file(ino.0) {
            // What is allocated already can still be written.
            Some(data) if is_full && offset(at) + bytes.len() > data.bytes.len() => reply.error(Errno::ENOSPC),
            Some(data) => {
                data.write(offset(at), bytes);
                reply.written(u32::try_from(bytes.len()).expect("a request has less than 4 GB"));
            }
            None => reply.error(Errno::EBADF),
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        if self.store().sync(ino.0) { reply.ok() } else { reply.error(Errno::EIO) }
    }

    fn fsyncdir(&self, request: &Request, ino: INodeNo, handle: FileHandle, only_data: bool, reply: ReplyEmpty) {
        self.fsync(request, ino, handle, only_data, reply);
    }

    fn fallocate(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        from: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        // fuser names this flag only on Linux.
        const KEEP_SIZE: FallocateFlags = FallocateFlags::from_bits_retain(1);
        let mut store = self.store();
        let is_full = store.is_full;
        match store.file(ino.0) {
            _ if !KEEP_SIZE.contains(mode) => reply.error(Errno::EOPNOTSUPP),
            _ if is_full => reply.error(Errno::ENOSPC),
            Some(data) => {
                if mode.is_empty() && data.bytes.len() < offset(from + length) {
                    data.resize(offset(from + length));
                }
                reply.ok();
            }
            None => reply.error(Errno::EBADF),
        }
    }

    fn readdir(&self, _: &Request, ino: INodeNo, _: FileHandle, from: u64, mut reply: ReplyDirectory) {
        let store = self.store();
        let Some(names) = store.names(ino.0) else { return reply.error(Errno::ENOTDIR) };
        let dots = [".", ".."].map(|name| (OsStr::new(name), ino.0));
        let all = dots.into_iter().chain(names.iter().map(|(name, number)| (name.as_os_str(), *number)));
        for ((name, number), position) in all.zip(1..).skip(offset(from)) {
            let kind = match store.node(number) {
                Some(Node::File(_)) => FileType::RegularFile,
                _ => FileType::Directory,
            };
            if reply.add(INodeNo(number), position, kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        const BLOCKS: u64 = 4 << 20;
        let free = if self.store().is_full { 0 } else { BLOCKS };
        reply.statfs(2 * BLOCKS, free, free, 1 << 20, 1 << 20, 4096, 255, 4096);
    }
}
