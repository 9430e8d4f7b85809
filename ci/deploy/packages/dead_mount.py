"""Mounts a FUSE file system that fails like NFS without its server: dead_mount.py DIRECTORY stale|hung"""

import ctypes
import errno
import os
import signal
import struct
import sys

INIT = 26
# FORGET, INTERRUPT and BATCH_FORGET.
WITHOUT_REPLY = (2, 36, 42)

directory, fault = sys.argv[1:]
device = os.open("/dev/fuse", os.O_RDWR)
options = f"fd={device},rootmode=40000,user_id=0,group_id=0,allow_other"
if ctypes.CDLL(None, use_errno=True).mount(b"dead", directory.encode(), b"fuse", 0, options.encode()):
    raise OSError(ctypes.get_errno(), f"cannot mount {directory}")
if fault == "hung":
    signal.pause()
while True:
    operation, request = struct.unpack_from("=4xIQ", os.read(device, 1 << 20))
    if operation not in WITHOUT_REPLY:
        # The reply to INIT selects version 7.22 of the protocol, without any options.
        error, body = (0, struct.pack("=II16x", 7, 22)) if operation == INIT else (-errno.ESTALE, b"")
        os.write(device, struct.pack("=IiQ", 16 + len(body), error, request) + body)
