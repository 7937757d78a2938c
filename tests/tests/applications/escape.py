"""Tries what a guest would that has escaped from wasmtime, and prints the outcomes. usage: escape.py WORKER RUNTIME SOCKET FILE...

ptrace(2) makes the worker's own main thread execute each system call, with its filter, user, namespaces and descriptors. So the
binary needs no code for this test, and may be a release build. WORKER and RUNTIME are process ids. The worker must have a
directory with the file `token` open, and one with the file `marker`. Only for x86-64.
"""

import ctypes
import errno
import os
import signal
import socket
import sys
from pathlib import Path

WRITE, OPEN, CLOSE, MMAP, SETSOCKOPT, EXECVE, KILL, CHMOD, CHOWN, SETUID, UNSHARE = 1, 2, 3, 9, 54, 59, 62, 90, 92, 105, 272
GETREGS, SETREGS, DETACH, SYSCALL, SEIZE, INTERRUPT = 12, 13, 17, 24, 0x4206, 0x4207
TRACESYSGOOD, WAIT_ALL, CLONE_NEWNS = 1, 0x40000000, 0x20000
# Indexes into `struct user_regs_struct`.
Registers = ctypes.c_long * 27
RAX, ORIG_RAX, RIP, ARGUMENTS = 10, 15, 16, [14, 13, 12, 7, 9, 8]
PAGE = 4096

libc = ctypes.CDLL(None, use_errno=True)
libc.ptrace.argtypes = [ctypes.c_long, ctypes.c_long, ctypes.c_void_p, ctypes.c_void_p]


class Worker:
    def __init__(self, pid):
        self.pid, self.saved = pid, Registers()
        self.ptrace(SEIZE, TRACESYSGOOD)
        self.ptrace(INTERRUPT)
        os.waitpid(pid, WAIT_ALL)
        self.ptrace(GETREGS, self.saved)
        self.memory = os.open(f"/proc/{pid}/mem", os.O_RDWR)
        self.instruction = next(self.syscall_instructions())
        # Private, anonymous and writable memory, with a page for each argument.
        self.buffer = self.call(MMAP, 0, len(ARGUMENTS) * PAGE, 3, 0x22, -1, 0)

    def ptrace(self, request, data=None):
        if libc.ptrace(request, self.pid, None, data) < 0:
            raise OSError(ctypes.get_errno(), f"ptrace request {request}")

    def syscall_instructions(self):
        for line in Path(f"/proc/{self.pid}/maps").read_text().splitlines():
            addresses, permissions = line.split()[:2]
            start, end = (int(address, 16) for address in addresses.split("-"))
            if permissions == "r-xp" and (offset := os.pread(self.memory, min(end - start, 1 << 20), start).find(b"\x0f\x05")) >= 0:
                yield start + offset

    def call(self, number, *arguments):
        """Returns the result, or a negative error number. A text is passed as a C string."""
        registers = Registers(*self.saved)
        registers[RAX], registers[ORIG_RAX], registers[RIP] = number, -1, self.instruction
        for index, argument in enumerate(arguments):
            if isinstance(argument, str):
                os.pwrite(self.memory, argument.encode() + b"\0", self.buffer + index * PAGE)
                argument = self.buffer + index * PAGE
            registers[ARGUMENTS[index]] = argument
        self.ptrace(SETREGS, registers)
        for stop in "entry", "exit":
            self.ptrace(SYSCALL)
            status = os.waitpid(self.pid, WAIT_ALL)[1]
            assert os.WSTOPSIG(status) == signal.SIGTRAP | 0x80, f"status {status:#x} at the {stop} of call {number}"
        self.ptrace(GETREGS, registers)
        return registers[RAX]

    def can_open(self, path, flags, text=None):
        """Also writes `text`, if there is one."""
        descriptor = self.call(OPEN, path, flags, 0o600)
        if descriptor < 0:
            return False
        is_done = text is None or self.call(WRITE, descriptor, text, len(text)) > 0
        self.call(CLOSE, descriptor)
        return is_done

    def descriptors(self, is_wanted):
        """The worker's own paths of those of its descriptors that are wanted. There must be one."""
        found = []
        for path in Path(f"/proc/{self.pid}/fd").iterdir():
            try:
                if is_wanted(path):
                    found.append(f"/proc/self/fd/{path.name}")
            except FileNotFoundError:
                pass  # Another thread has closed it.
        assert found, "the worker lacks a descriptor"
        return found

    def release(self):
        self.ptrace(SETREGS, self.saved)
        self.ptrace(DETACH)


def is_code(path):
    if not path.is_file() or path.stat().st_size <= PAGE:
        return False
    with path.open("rb") as file:
        return file.read(4) == b"\x7fELF"


def attempts(worker, runtime, runtime_socket, files):
    directories = worker.descriptors(Path.is_dir)
    volumes = worker.descriptors(lambda path: (path / "marker").exists())
    tokens = worker.descriptors(lambda path: (path / "token").exists())
    roots = ["", "/proc/1/root", "/proc/self/cwd", f"/proc/{runtime}/root", *directories]
    roots += [directory + "/.." * 30 for directory in directories]

    def can_reach(path, flags):
        return any(worker.can_open(root + path, flags) for root in roots)

    def can_write(directories):
        return any(worker.can_open(f"{directory}/escape", os.O_WRONLY | os.O_CREAT, "x") for directory in directories)

    # These two show that the others do not fail for a fault of this program.
    yield "read its volume", can_reach("/marker", os.O_RDONLY)
    yield "write to its volume", can_write(volumes)
    for file in files:
        yield f"read {file}", can_reach(file, os.O_RDONLY)
    yield "find the runtime's socket", can_reach(runtime_socket, os.O_PATH)
    yield "write beside its token", can_write(tokens)
    yield "set the user id bit", worker.call(CHMOD, f"{volumes[0]}/escape", 0o4755) == 0
    yield "change its code", any(worker.can_open(code, os.O_WRONLY | os.O_APPEND, "x") for code in worker.descriptors(is_code))
    yield "change its program", worker.call(CHOWN, "/proc/self/exe", -1, -1) == 0
    yield "signal", worker.call(KILL, runtime, 0) == 0
    yield "run a program", worker.call(EXECVE, "/missing", 0, 0) != -errno.ENOSYS
    yield "make closing a socket block", worker.call(SETSOCKOPT, 0, socket.SOL_SOCKET, socket.SO_LINGER, "\0" * 8, 8) == 0
    yield "become root", worker.call(SETUID, 0) == 0
    yield "create namespaces", worker.call(UNSHARE, CLONE_NEWNS) == 0


def main(pid, runtime, runtime_socket, *files):
    worker = Worker(int(pid))
    try:
        for attempt, has_succeeded in attempts(worker, int(runtime), runtime_socket, files):
            print("could" if has_succeeded else "could not", attempt)
    finally:
        worker.release()


main(*sys.argv[1:])
