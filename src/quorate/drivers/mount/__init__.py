"""A directory that shows the files of a cluster, through FUSE.

The kernel caches no names, since it would answer some calls from that cache alone.

There are no hard links. A file's single key determines its permissions, quota, trash and number of
copies. A second name would need a shared record and a count, which nodes and clients that don't
know of them would break without noticing.

`syncfs` does not reach the mount: Linux sends it only to virtiofs and to file systems on block
devices.
"""
