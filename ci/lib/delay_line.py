"""Delays each packet that is routed to a TUN device, because not every kernel has netem: delay_line.py DEVICE SECONDS"""

import fcntl
import os
import select
import struct
import sys
import time
from collections import deque

# From linux/if_tun.h.
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000


def main(name: str, delay: float) -> None:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
    packets: deque[tuple[float, bytes]] = deque()
    while True:
        timeout = max(0, packets[0][0] - time.monotonic()) if packets else None
        if select.select([device], [], [], timeout)[0]:
            packets.append((time.monotonic() + delay, os.read(device, 1 << 16)))
        while packets and packets[0][0] <= time.monotonic():
            os.write(device, packets.popleft()[1])


if __name__ == "__main__":
    main(sys.argv[1], float(sys.argv[2]))
