"""What Python has on Linux, but not on macOS.

`platform_rules.py` keeps these out of the source, and the tests' imitation of macOS hides them.
The lists have what a program like ours might reach for; `mypy --platform darwin` knows all names.
"""

NAMES = {
    "time": "CLOCK_BOOTTIME CLOCK_TAI pthread_getcpuclockid",
    "os": """
        O_DIRECT O_NOATIME O_PATH O_TMPFILE POSIX_FADV_DONTNEED POSIX_FADV_SEQUENTIAL RWF_NOWAIT
        XATTR_CREATE XATTR_REPLACE copy_file_range eventfd fdatasync getrandom getxattr listxattr
        memfd_create pidfd_open pipe2 posix_fadvise posix_fallocate removexattr sched_getaffinity
        sched_setaffinity setns setxattr splice unshare
    """,
    "socket": """
        MSG_MORE SOCK_CLOEXEC SOCK_NONBLOCK SO_PEERCRED TCP_CORK TCP_INFO TCP_KEEPIDLE TCP_QUICKACK
        TCP_USER_TIMEOUT
    """,
    "select": "epoll",
    "signal": "SIGPWR SIGRTMAX SIGRTMIN pidfd_send_signal sigtimedwait sigwaitinfo",
    "mmap": "MADV_DONTFORK MADV_HUGEPAGE MAP_POPULATE",
    "fcntl": "F_GETPIPE_SZ F_SETPIPE_SZ",
    "resource": "RUSAGE_THREAD prlimit",
}
"""By module."""
C_FUNCTIONS = ("adjtimex", "fallocate", "mallinfo2", "malloc_trim", "prctl", "syncfs")
SETTINGS = ("SC_AVPHYS_PAGES",)
"""Arguments of `os.sysconf`."""
PACKAGES = ("caio",)
DIRECTORIES = ("/proc", "/sys", "/dev/shm", "/dev/fuse")  # noqa: S108  only named
